# Alerts are evaluated per deployment. See docs/how-to/observe.md for the oah_deployment and cluster labels.
#
# - The order matters. A symptom's rule reads ALERTS, and stays silent while an earlier rule reports its cause.
# - last_over_time(...[90s]) keeps a leader's gauge through a change of leader, so that no alert starts again.
groups:
  - name: oah
    rules:
      # The next two gauges disappear when their cause ends. Each rule repeats its last result while no leader measures.
      - record: oah:problems
        expr: |
          max by (cluster, namespace, oah_deployment, kind, cause, culprit, workspace, pool) (oah_problem_runs)
            or (oah:problems and on (cluster, namespace, oah_deployment) last_over_time(oah_problems[90s])
              unless on (cluster, namespace, oah_deployment) oah_problems)
      - record: oah:unserved_lanes
        expr: |
          max by (cluster, namespace, oah_deployment, pool, lane) (label_replace(oah_lane_without_worker_sessions, "pool", "$1", "lane", "(.*)/.*"))
            or (oah:unserved_lanes and on (cluster, namespace, oah_deployment) last_over_time(oah_sessions_without_place[90s])
              unless on (cluster, namespace, oah_deployment) oah_sessions_without_place)
      - record: oah:worker_names
        expr: |
          topk by (cluster, namespace, oah_deployment, instance) (1, oah_worker_info
            or on (cluster, namespace, oah_deployment, instance) last_over_time(oah_worker_info[1h]))
      - alert: OahNoLeader
        expr: |
          (count by (cluster, namespace, oah_deployment) (oah_build_info or up{oah_deployment!=""})
            unless sum by (cluster, namespace, oah_deployment) (oah_leader) > 0)
          or absent(oah_build_info or up{oah_deployment!=""})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No controller is the leader"
          runbook_url: docs/how-to/runbooks.md#oahnoleader
          dashboard_url: /d/oah-overview?viewPanel=25025&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahDatabaseLoginRefused
        expr: sum by (cluster, namespace, oah_deployment) (increase(oah_sql_errors_total{kind="login_refused"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL refuses new connections, so only the open ones work"
          runbook_url: docs/how-to/runbooks.md#oahdatabaseloginrefused
          dashboard_url: /d/oah-stores?viewPanel=84151&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahTargetDown
        expr: |
          up{oah_deployment!=""} == 0
            unless on (cluster, namespace, oah_deployment, instance) (last_over_time(oah_build_info{process="controller"}[1d])
              and on (cluster, namespace, oah_deployment) ALERTS{alertname="OahNoLeader"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ or $labels.pod $labels.instance }}"
          runbook_url: docs/how-to/runbooks.md#oahtargetdown
          dashboard_url: /d/oah-stores?viewPanel=54343&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # Only /v1 routes count, so health checks and scrapes do not.
      - alert: OahHttpErrors
        expr: |
          sum by (cluster, namespace, oah_deployment) (rate(oah_http_requests_total{route=~"/v1/.*", status=~"5.."}[5m]))
            / sum by (cluster, namespace, oah_deployment) (rate(oah_http_requests_total{route=~"/v1/.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5% of API requests fail with a server error"
          runbook_url: docs/how-to/runbooks.md#oahhttperrors
          dashboard_url: /d/oah-stores?viewPanel=63813&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahTwoLeaders
        expr: sum by (cluster, namespace, oah_deployment) (oah_leader) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "More than one controller claims to be the leader"
          runbook_url: docs/how-to/runbooks.md#oahtwoleaders
          dashboard_url: /d/oah-overview?viewPanel=25025&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # Delayed and paused runs do not count, so an idle pool can scale to zero.
      - alert: OahNoWorkers
        expr: |
          max by (cluster, namespace, oah_deployment) (last_over_time(oah_ready_runs[90s])) > 0
            and sum by (cluster, namespace, oah_deployment) (last_over_time(oah_pool_ready[90s])) > 0
            unless sum by (cluster, namespace, oah_deployment) (last_over_time(oah_workers_active[90s])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Runs are ready but no worker is alive"
          runbook_url: docs/how-to/runbooks.md#oahnoworkers
          dashboard_url: /d/oah-overview?viewPanel=26460&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRunsWithoutHeartbeat
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_running_runs_without_heartbeat[90s])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Runs of a lost worker are not being recovered"
          runbook_url: docs/how-to/runbooks.md#oahrunswithoutheartbeat
          dashboard_url: /d/oah-queues?viewPanel=34043&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # A lane whose sessions are all capped or paused needs no worker.
      - alert: OahLaneWithoutWorker
        expr: |
          oah:unserved_lanes > 0
            unless on (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pool_capped_sessions[90s])
              >= on (cluster, namespace, oah_deployment, pool) group_left () sum by (cluster, namespace, oah_deployment, pool) (oah:unserved_lanes)
              unless on (cluster, namespace, oah_deployment, pool) oah:problems{kind="no_workers"})
            unless on (cluster, namespace, oah_deployment) ALERTS{alertname="OahNoWorkers"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No worker of pool {{ $labels.pool }} serves lane {{ $labels.lane }}"
          runbook_url: docs/how-to/runbooks.md#oahlanewithoutworker
          dashboard_url: /d/oah-queues?viewPanel=6377&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahCancelUnheeded
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_cancels_unheeded[90s])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cancelled runs are still active"
          runbook_url: docs/how-to/runbooks.md#oahcancelunheeded
          dashboard_url: /d/oah-queues?viewPanel=6377&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahUnkillable
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_unkillable_sessions[90s])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An agent process survived SIGKILL"
          runbook_url: docs/how-to/runbooks.md#oahunkillable
          dashboard_url: /d/oah-queues?viewPanel=6377&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahSessionsWithoutPlace
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_sessions_without_place[90s])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Sessions with queued runs are missing from Redis"
          runbook_url: docs/how-to/runbooks.md#oahsessionswithoutplace
          dashboard_url: /d/oah-queues?viewPanel=6377&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahStaleReady
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_stale_ready_sessions[90s])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The ready queue holds sessions with no run to start"
          runbook_url: docs/how-to/runbooks.md#oahstaleready
          dashboard_url: /d/oah-queues?viewPanel=6377&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWebhooksWaiting
        expr: |
          max by (cluster, namespace, oah_deployment) (last_over_time(oah_webhook_oldest_pending_age_seconds[90s])) > 3600
            or max by (cluster, namespace, oah_deployment) (last_over_time(oah_webhooks_off[90s])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Webhook deliveries are failing"
          runbook_url: docs/how-to/runbooks.md#oahwebhookswaiting
          dashboard_url: /d/oah-stores?viewPanel=46934&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahMessagesOverdue
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_messages_overdue[90s])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages are not reaching agents that are ready for them"
          runbook_url: docs/how-to/runbooks.md#oahmessagesoverdue
          dashboard_url: /d/oah-mail?viewPanel=53702&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahQuarantine
        expr: oah:problems{kind="quarantine"}
        labels: {severity: warning}
        annotations:
          summary: "Runs{{ with $labels.workspace }} of workspace {{ . }}{{ end }} were quarantined after losing their worker"
          runbook_url: docs/how-to/runbooks.md#oahquarantine
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahDeadLettersEvicted
        expr: sum by (cluster, namespace, oah_deployment, kind) (increase(oah_dead_letters_total{what="evicted"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Unresolved {{ $labels.kind }} dead letters were evicted"
          runbook_url: docs/how-to/runbooks.md#oahdeadlettersevicted
          dashboard_url: /d/oah-queues?viewPanel=67311&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWitnessOld
        expr: |
          (max by (cluster, namespace, oah_deployment, instance, witness) (oah_witness_age_seconds) > 30)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} cannot {{ $labels.witness }} its sessions"
          runbook_url: docs/how-to/runbooks.md#oahwitnessold
          dashboard_url: /d/oah-workers?viewPanel=3427&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahAgentsFenced
        expr: |
          (sum by (cluster, namespace, oah_deployment, instance) (increase(oah_agents_killed_total{reason="deadman"}[5m])) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        labels: {severity: critical}
        annotations:
          summary: "Worker {{ $labels.worker }} killed agents whose leases expired"
          runbook_url: docs/how-to/runbooks.md#oahagentsfenced
          dashboard_url: /d/oah-workers?viewPanel=39701&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRepairs
        expr: sum by (cluster, namespace, oah_deployment, repair) (increase(oah_reconcile_repairs_total[30m])) > 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Reconciliation keeps making {{ $labels.repair }} repairs"
          runbook_url: docs/how-to/runbooks.md#oahrepairs
          dashboard_url: /d/oah-queues?viewPanel=24135&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahPressure
        expr: |
          (max by (cluster, namespace, oah_deployment, instance, resource) (oah_worker_pressure) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} is under {{ $labels.resource }} pressure"
          runbook_url: docs/how-to/runbooks.md#oahpressure
          dashboard_url: /d/oah-workers?viewPanel=7320&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWorkerCheckFailed
        expr: |
          (max by (cluster, namespace, oah_deployment, instance, check) (oah_worker_check_failed) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Worker {{ $labels.worker }} accepts no runs because its {{ $labels.check }} check fails"
          runbook_url: docs/how-to/runbooks.md#oahworkercheckfailed
          dashboard_url: /d/oah-workers?viewPanel=7320&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWorkerUnisolated
        expr: |
          (max by (cluster, namespace, oah_deployment, instance) (oah_worker_unisolated) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} does not isolate its sessions from each other"
          runbook_url: docs/how-to/runbooks.md#oahworkerunisolated
          dashboard_url: /d/oah-workers?viewPanel=21713&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahPodHoldsUnsavedFiles
        expr: |
          (max by (cluster, namespace, oah_deployment, instance) (oah_worker_holds_unsaved) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Single-use worker {{ $labels.worker }} has the only copy of its session's files"
          runbook_url: docs/how-to/runbooks.md#oahpodholdsunsavedfiles
          dashboard_url: /d/oah-agents?viewPanel=63295&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahSessionsNotArchived
        expr: |
          (sum by (cluster, namespace, oah_deployment, instance) (increase(oah_session_archive_failures_total[1h])) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
            unless on (cluster, namespace, oah_deployment) max by (cluster, namespace, oah_deployment) (last_over_time(oah_unsaved_sessions[90s])) == 0
            unless on (cluster, namespace, oah_deployment, instance) oah_worker_holds_unsaved > 0
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} holds the only copy of a session's files"
          runbook_url: docs/how-to/runbooks.md#oahsessionsnotarchived
          dashboard_url: /d/oah-agents?viewPanel=63295&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWorkUnsaved
        expr: |
          max by (cluster, namespace, oah_deployment) (last_over_time(oah_unsaved_sessions[90s])) > 0
            unless on (cluster, namespace, oah_deployment) ALERTS{alertname=~"OahSessionsNotArchived|OahPodHoldsUnsavedFiles"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} session(s) have work that no snapshot or checkpoint holds"
          runbook_url: docs/how-to/runbooks.md#oahworkunsaved
          dashboard_url: /d/oah-agents?viewPanel=51031&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahBaseDamaged
        expr: |
          max by (cluster, namespace, oah_deployment) (last_over_time(oah_sessions_on_damaged_bases[90s])) > 0
            or sum by (cluster, namespace, oah_deployment) (increase(oah_damaged_base_restores_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Sessions depend on a shared base that has a missing or changed blob"
          runbook_url: docs/how-to/runbooks.md#oahbasedamaged
          dashboard_url: /d/oah-agents?viewPanel=63295&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # A worker counts a loss when the run starts. The total from SQL follows at its end, even without that worker.
      - alert: OahFilesLost
        expr: |
          sum by (cluster, namespace, oah_deployment) (
              max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_finished_runs_lost_files_total[90s]))
              - min by (cluster, namespace, oah_deployment, pool) (min_over_time(oah_finished_runs_lost_files_total[1h]))) > 0
            or sum by (cluster, namespace, oah_deployment) (increase(oah_file_losses_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A run has continued without files that its session had before"
          runbook_url: docs/how-to/runbooks.md#oahfileslost
          dashboard_url: /d/oah-agents?viewPanel=25320&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahOutcomesUnsettled
        expr: |
          (max by (cluster, namespace, oah_deployment, instance) (oah_outcomes_unsettled) > 0)
            * on (cluster, namespace, oah_deployment, instance) group_left (worker, pool, pod) oah:worker_names
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} cannot record run results"
          runbook_url: docs/how-to/runbooks.md#oahoutcomesunsettled
          dashboard_url: /d/oah-workers?viewPanel=21713&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRolloutFailed
        expr: sum by (cluster, namespace, oah_deployment) (increase(oah_rollouts_total{state="failed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A rolling restart failed"
          runbook_url: docs/how-to/runbooks.md#oahrolloutfailed
          dashboard_url: /d/oah-fleet?viewPanel=82445&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRolloutStuck
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_rollouts_open[90s])) > 0
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "A rolling restart has lasted over six hours"
          runbook_url: docs/how-to/runbooks.md#oahrolloutstuck
          dashboard_url: /d/oah-fleet?viewPanel=87907&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahScalingFails
        expr: sum by (cluster, namespace, oah_deployment, pool, target) (increase(oah_scale_target_failures_total[10m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} cannot be scaled through {{ $labels.target }}"
          runbook_url: docs/how-to/runbooks.md#oahscalingfails
          dashboard_url: /d/oah-fleet?viewPanel=82445&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahPodsCannotStart
        expr: max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pods_cannot_start[90s])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "New pods of pool {{ $labels.pool }} cannot start; oah doctor quotes the reason"
          runbook_url: docs/how-to/runbooks.md#oahpodscannotstart
          dashboard_url: /d/oah-fleet?viewPanel=82445&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahPodsExceedLimits
        expr: sum by (cluster, namespace, oah_deployment, pool, cause) (increase(oah_dead_pods_total{cause!="other"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Kubernetes ended a pod of pool {{ $labels.pool }} for its {{ $labels.cause }}"
          runbook_url: docs/how-to/runbooks.md#oahpodsexceedlimits
          dashboard_url: /d/oah-fleet?viewPanel=82445&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahDrainsForHours
        expr: max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_scale_units{what="going"}[90s])) > 0
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "Pool {{ $labels.pool }} has been scaling down for over six hours"
          runbook_url: docs/how-to/runbooks.md#oahdrainsforhours
          dashboard_url: /d/oah-fleet?viewPanel=51216&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahBusDeadLetters
        expr: max by (cluster, namespace, oah_deployment) (oah_bus_dlq_messages) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Bus messages could not be published"
          runbook_url: docs/how-to/runbooks.md#oahbusdeadletters
          dashboard_url: /d/oah-bus?viewPanel=54574&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahBusUndelivered
        expr: max by (cluster, namespace, oah_deployment) (oah_bus_oldest_undelivered_seconds) > 3600
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "Bus messages have been unread for over an hour"
          runbook_url: docs/how-to/runbooks.md#oahbusundelivered
          dashboard_url: /d/oah-bus?viewPanel=10595&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahBusRejections
        expr: sum by (cluster, namespace, oah_deployment) (increase(oah_bus_received_total{state="rejected"}[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The relay is rejecting bus messages"
          runbook_url: docs/how-to/runbooks.md#oahbusrejections
          dashboard_url: /d/oah-bus?viewPanel=662&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahBusRelayFailing
        expr: sum by (cluster, namespace, oah_deployment, loop) (rate(oah_loop_failures_total{loop=~"bus_read|bus_work"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The relay cannot reach the bus broker or the database"
          runbook_url: docs/how-to/runbooks.md#oahbusrelayfailing
          dashboard_url: /d/oah-stores?viewPanel=19462&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahStoreErrors
        expr: |
          sum by (cluster, namespace, oah_deployment, kind) (rate(oah_redis_errors_total{kind=~"timeout|connection"}[5m])) > 0.1
            or (sum by (cluster, namespace, oah_deployment, kind) (rate(oah_sql_errors_total{kind=~"unavailable|in_doubt"}[5m])) > 0.1
              unless on (cluster, namespace, oah_deployment) ALERTS{alertname="OahDatabaseLoginRefused"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Calls to Redis or SQL are failing ({{ $labels.kind }})"
          runbook_url: docs/how-to/runbooks.md#oahstoreerrors
          dashboard_url: /d/oah-stores?viewPanel=84151&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahTraceExportFailing
        expr: sum by (cluster, namespace, oah_deployment) (rate(oah_loop_failures_total{loop="traces"}[2m])) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Traces cannot be exported"
          runbook_url: docs/how-to/runbooks.md#oahtraceexportfailing
          dashboard_url: /d/oah-stores?viewPanel=19462&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # Failures of tracing and scaling have their own alerts.
      - alert: OahDutyBehind
        expr: |
          max by (cluster, namespace, oah_deployment, loop) (last_over_time(oah_duty_delay_seconds[90s])) > 300
            unless on (cluster, namespace, oah_deployment, loop) rate(oah_loop_failures_total{loop=~"traces|scale-.*"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader's thread {{ $labels.loop }} has a duty that hangs or keeps failing"
          runbook_url: docs/how-to/runbooks.md#oahdutybehind
          dashboard_url: /d/oah-stores?viewPanel=41915&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRetentionBehind
        expr: max by (cluster, namespace, oah_deployment, what) (last_over_time(oah_retention_overdue_seconds[90s])) > 21600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Retention is more than six hours behind for {{ $labels.what }}"
          runbook_url: docs/how-to/runbooks.md#oahretentionbehind
          dashboard_url: /d/oah-stores?viewPanel=41915&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRunsFailing
        expr: max by (cluster, namespace, oah_deployment, pool) (oah:problems{kind="failing_pool"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Many runs in pool {{ $labels.pool }} are failing"
          runbook_url: docs/how-to/runbooks.md#oahrunsfailing
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # The second condition covers failures that are too few to open a circuit breaker.
      - alert: OahProviderRefuses
        expr: |
          label_replace(oah:problems{kind="rejected_key"}, "code", "$1", "cause", "(.*)")
            or (max by (cluster, namespace, oah_deployment, code) (last_over_time(oah_recent_failed_runs{code=~"provider_authentication|provider_quota"}[90s])) > 0
              unless on (cluster, namespace, oah_deployment) last_over_time(oah:problems{kind=~"rejected_key|failing_pool"}[20m]))
        for: 1m
        labels: {severity: "{{ if $labels.culprit }}critical{{ else }}warning{{ end }}"}
        annotations:
          summary: "A model provider refuses {{ with $labels.culprit }}the key {{ . }} of workspace {{ $labels.workspace }}{{ else }}a key{{ end }} ({{ $labels.code }})"
          runbook_url: docs/how-to/runbooks.md#oahproviderrefuses
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahProviderUnavailable
        expr: |
          oah:problems{kind="provider_outage"}
            or (sum by (cluster, namespace, oah_deployment, origin) (rate(oah_provider_responses_total{outcome="provider_unavailable"}[5m]))
              / sum by (cluster, namespace, oah_deployment, origin) (rate(oah_provider_responses_total[5m])) > 0.25
              unless on (cluster, namespace, oah_deployment) last_over_time(oah:problems{kind=~"provider_outage"}[20m]))
        for: 5m
        labels: {severity: "{{ if $labels.culprit }}critical{{ else }}warning{{ end }}"}
        annotations:
          summary: "{{ with $labels.culprit }}The model provider of profile {{ . }} is unavailable{{ else }}More than 25% of the requests to {{ $labels.origin }} fail{{ end }}"
          runbook_url: docs/how-to/runbooks.md#oahproviderunavailable
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahProviderFailsRuns
        expr: |
          max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_recent_failed_runs{code="provider_unavailable"}[90s])) > 0
            unless on (cluster, namespace, oah_deployment) last_over_time(ALERTS{alertname=~"OahProviderUnavailable|OahRunsFailing"}[20m])
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Runs in pool {{ $labels.pool }} have failed because their model provider was unavailable"
          runbook_url: docs/how-to/runbooks.md#oahproviderfailsruns
          dashboard_url: /d/oah-overview?viewPanel=27537&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahProviderRateLimited
        expr: max by (cluster, namespace, oah_deployment) (avg_over_time(oah_long_waiting_runs{reason="provider_rate_limit"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Runs keep waiting for a model provider's rate limit"
          runbook_url: docs/how-to/runbooks.md#oahproviderratelimited
          dashboard_url: /d/oah-queues?viewPanel=6775&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWatchFailing
        expr: max by (cluster, namespace, oah_deployment) (last_over_time(oah_watched_repositories{state="failing"}[90s])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watched repository cannot be polled"
          runbook_url: docs/how-to/runbooks.md#oahwatchfailing
          dashboard_url: /d/oah-agents?viewPanel=21001&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahConnectionsScarce
        expr: |
          max by (cluster, namespace, oah_deployment) (last_over_time(oah_sql_connections{kind="used"}[90s]))
            / max by (cluster, namespace, oah_deployment) (last_over_time(oah_sql_connections{kind="allowed"}[90s])) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 90% of PostgreSQL's connections are in use"
          runbook_url: docs/how-to/runbooks.md#oahconnectionsscarce
          dashboard_url: /d/oah-stores?viewPanel=58567&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWorkerBroken
        expr: oah:problems{kind="broken_worker"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.culprit }} needs repair ({{ $labels.cause }})"
          runbook_url: docs/how-to/runbooks.md#oahworkerbroken
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRepositoryRefuses
        expr: oah:problems{kind="repository_credential"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A git server refuses {{ $labels.culprit }} of workspace {{ $labels.workspace }}"
          runbook_url: docs/how-to/runbooks.md#oahrepositoryrefuses
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRepositoryUnavailable
        expr: oah:problems{kind="repository_outage"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The git server of {{ $labels.culprit }} fails the runs of workspace {{ $labels.workspace }} ({{ $labels.cause }})"
          runbook_url: docs/how-to/runbooks.md#oahrepositoryunavailable
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahRunsSilent
        expr: oah:problems{kind="silent_runs"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Active runs of profile {{ $labels.culprit }} make no progress"
          runbook_url: docs/how-to/runbooks.md#oahrunssilent
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWorkspaceFlood
        expr: oah:problems{kind="flood"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Workspace {{ $labels.culprit }} has most of the backlog"
          runbook_url: docs/how-to/runbooks.md#oahworkspaceflood
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahWakeChain
        expr: oah:problems{kind="wake_chain"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Session {{ $labels.culprit }} is in a chain of agents that keep waking each other"
          runbook_url: docs/how-to/runbooks.md#oahwakechain
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahFilesNotDeleted
        expr: oah:problems{kind="undeleted_files"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.culprit }} cannot delete a session's files; oah doctor names them"
          runbook_url: docs/how-to/runbooks.md#oahfilesnotdeleted
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahSessionsHeld
        expr: oah:problems{kind="session_held"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Sessions of workspace {{ $labels.workspace }} are held because their files are missing"
          runbook_url: docs/how-to/runbooks.md#oahsessionsheld
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahPodLost
        expr: oah:problems{kind="lost_pod", cause!="leaving"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pod {{ $labels.culprit }} of pool {{ $labels.pool }} takes no runs; oah doctor has the cure"
          runbook_url: docs/how-to/runbooks.md#oahpodlost
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahScheduleStalled
        expr: oah:problems{kind="stalled_schedule"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Schedule {{ $labels.culprit }} in workspace {{ $labels.workspace }} produces no runs"
          runbook_url: docs/how-to/runbooks.md#oahschedulestalled
          dashboard_url: /d/oah-overview?viewPanel=48083&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # The wait for a slot, unless its cause is a flood, mostly silent runs, or workers that all take no runs.
      - record: oah:unexplained_wait_seconds
        expr: |
          max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pool_oldest_wait_seconds[90s]))
            unless on (cluster, namespace, oah_deployment, pool) oah:problems{kind="flood"}
            unless sum by (cluster, namespace, oah_deployment, pool) (oah:problems{kind="silent_runs"})
              >= max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pool_running[90s])) / 2
            unless on (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pool_slots[90s]) == 0
              and on (cluster, namespace, oah_deployment, pool) (oah:unserved_lanes or ALERTS{alertname=~"OahPressure|OahWorkerCheckFailed"}))
      - alert: OahPoolFull
        expr: |
          oah:unexplained_wait_seconds > 300
            and max by (cluster, namespace, oah_deployment, pool) (last_over_time(oah_pool_idle_slots[90s])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} is full and sessions have waited over five minutes"
          runbook_url: docs/how-to/runbooks.md#oahpoolfull
          dashboard_url: /d/oah-overview?viewPanel=11804&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahReadyTooOld
        expr: |
          oah:unexplained_wait_seconds > 60
            unless on (cluster, namespace, oah_deployment, pool) ALERTS{alertname="OahPoolFull", alertstate="firing"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A session of pool {{ $labels.pool }} has waited more than a minute for a slot"
          runbook_url: docs/how-to/runbooks.md#oahreadytooold
          dashboard_url: /d/oah-overview?viewPanel=11804&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      # A pool that has scaled to zero and has no runs is on time.
      - record: oah:late_starts
        expr: |
          max by (cluster, namespace, oah_deployment, pool) (oah_pool_oldest_wait_seconds) > bool 60
            or 0 * max by (cluster, namespace, oah_deployment, pool) (oah_finished_runs_total)
      - record: oah:finished_runs:rate5m
        expr: sum by (cluster, namespace, oah_deployment, pool) (rate(oah_finished_runs_total{outcome!="cancelled"}[5m]))
      - record: oah:platform_failures:rate5m
        expr: sum by (cluster, namespace, oah_deployment, pool) (rate(oah_finished_runs_total{outcome="platform_failed"}[5m]))
      # The pools in which another alert has reported the cause of an objective's errors.
      - record: oah:alerted_pools
        expr: |
          group by (cluster, namespace, oah_deployment, pool) (ALERTS{alertstate="firing",
            alertname=~"Oah(NoWorkers|LaneWithoutWorker|RunsSilent|WorkspaceFlood|Pressure|WorkerCheckFailed|PoolFull|ReadyTooOld)"})
        labels: {objective: start}
      - record: oah:alerted_pools
        expr: |
          group by (cluster, namespace, oah_deployment, pool) (ALERTS{alertstate="firing",
            alertname=~"Oah(RunsFailing|WorkerBroken|ProviderRefuses|ProviderUnavailable|ProviderFailsRuns|RepositoryRefuses)"})
        labels: {objective: failure}
      # Each objective allows 1% of errors. Its alert fires at 14.4 times that for an hour, or 6 times that for six hours.
      - alert: OahStartBudgetBurn
        expr: |
          (avg_over_time(oah:late_starts[1h]) > 14.4 * 0.01 and avg_over_time(oah:late_starts[5m]) > 14.4 * 0.01
            or avg_over_time(oah:late_starts[6h]) > 6 * 0.01 and avg_over_time(oah:late_starts[30m]) > 6 * 0.01)
            unless on (cluster, namespace, oah_deployment, pool) last_over_time(oah:alerted_pools{objective="start"}[35m])
            unless on (cluster, namespace, oah_deployment) last_over_time(oah:alerted_pools{objective="start", pool=""}[35m])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Runs in pool {{ $labels.pool }} start late too often for the 99% objective"
          runbook_url: docs/how-to/runbooks.md#oahstartbudgetburn
          dashboard_url: /d/oah-overview?viewPanel=11804&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
      - alert: OahFailureBudgetBurn
        expr: |
          (sum_over_time(oah:platform_failures:rate5m[1h]) / sum_over_time(oah:finished_runs:rate5m[1h]) > 14.4 * 0.01
              and oah:platform_failures:rate5m / oah:finished_runs:rate5m > 14.4 * 0.01
            or sum_over_time(oah:platform_failures:rate5m[6h]) / sum_over_time(oah:finished_runs:rate5m[6h]) > 6 * 0.01
              and sum_over_time(oah:platform_failures:rate5m[30m]) / sum_over_time(oah:finished_runs:rate5m[30m]) > 6 * 0.01)
            and sum by (cluster, namespace, oah_deployment, pool) (increase(oah_finished_runs_total{outcome="platform_failed"}[6h])) >= 5
            unless on (cluster, namespace, oah_deployment, pool) last_over_time(oah:alerted_pools{objective="failure"}[35m])
            unless on (cluster, namespace, oah_deployment) last_over_time(oah:alerted_pools{objective="failure", pool=""}[35m])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The platform fails runs in pool {{ $labels.pool }} too often for the 99% objective"
          runbook_url: docs/how-to/runbooks.md#oahfailurebudgetburn
          dashboard_url: /d/oah-overview?viewPanel=7206&var-cluster={{ or $labels.cluster $externalLabels.cluster }}&var-deployment={{ $labels.oah_deployment }}
