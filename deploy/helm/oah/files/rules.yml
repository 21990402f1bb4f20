# Alerts are evaluated per deployment. See docs/how-to/observe.md for the oah_deployment target label.
groups:
  - name: oah
    rules:
      - alert: OahTargetDown
        expr: up{oah_deployment!=""} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook_url: docs/how-to/runbooks.md#oahtargetdown
      # Only /v1 routes count, so health checks and scrapes do not.
      - alert: OahHttpErrors
        expr: |
          sum by (namespace, oah_deployment) (rate(oah_http_requests_total{route=~"/v1/.*", status=~"5.."}[5m]))
            / sum by (namespace, oah_deployment) (rate(oah_http_requests_total{route=~"/v1/.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5% of API requests fail with a server error"
          runbook_url: docs/how-to/runbooks.md#oahhttperrors
      - alert: OahNoLeader
        expr: |
          (count by (namespace, oah_deployment) (oah_build_info or up{oah_deployment!=""})
            unless sum by (namespace, oah_deployment) (oah_leader) > 0)
          or absent(oah_build_info or up{oah_deployment!=""})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No controller is the leader"
          runbook_url: docs/how-to/runbooks.md#oahnoleader
      - alert: OahTwoLeaders
        expr: sum by (namespace, oah_deployment) (oah_leader) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "More than one controller claims to be the leader"
          runbook_url: docs/how-to/runbooks.md#oahtwoleaders
      # Delayed and paused runs do not count, so an idle pool can scale to zero.
      - alert: OahNoWorkers
        expr: |
          max by (namespace, oah_deployment) (oah_ready_runs) > 0
            unless sum by (namespace, oah_deployment) (oah_workers_active) > 0
            unless (sum by (namespace, oah_deployment) (oah_pool_capped_sessions) > 0
              and sum by (namespace, oah_deployment) (oah_pool_ready) == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Runs are ready but no worker is alive"
          runbook_url: docs/how-to/runbooks.md#oahnoworkers
      - alert: OahReadyTooOld
        expr: max by (namespace, oah_deployment) (oah_oldest_ready_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A session has been ready for more than a minute"
          runbook_url: docs/how-to/runbooks.md#oahreadytooold
      - alert: OahRunsWithoutHeartbeat
        expr: max by (namespace, oah_deployment) (oah_running_runs_without_heartbeat) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Runs of a lost worker are not being recovered"
          runbook_url: docs/how-to/runbooks.md#oahrunswithoutheartbeat
      - alert: OahLaneWithoutWorker
        expr: max by (namespace, oah_deployment, lane) (oah_lane_without_worker_sessions) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No worker serves lane {{ $labels.lane }}"
          runbook_url: docs/how-to/runbooks.md#oahlanewithoutworker
      - alert: OahCancelUnheeded
        expr: max by (namespace, oah_deployment) (oah_cancels_unheeded) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cancelled runs are still active"
          runbook_url: docs/how-to/runbooks.md#oahcancelunheeded
      - alert: OahUnkillable
        expr: max by (namespace, oah_deployment) (oah_unkillable_sessions) > 0
        labels: {severity: critical}
        annotations:
          summary: "An agent process survived SIGKILL"
          runbook_url: docs/how-to/runbooks.md#oahunkillable
      - alert: OahSessionsWithoutPlace
        expr: max by (namespace, oah_deployment) (oah_sessions_without_place) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Sessions with queued runs are missing from Redis"
          runbook_url: docs/how-to/runbooks.md#oahsessionswithoutplace
      - alert: OahStaleReady
        expr: max by (namespace, oah_deployment) (oah_stale_ready_sessions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The ready queue holds sessions with no run to start"
          runbook_url: docs/how-to/runbooks.md#oahstaleready
      - alert: OahPoolFull
        expr: |
          max by (namespace, oah_deployment, pool) (oah_pool_oldest_wait_seconds) > 300
            and max by (namespace, oah_deployment, pool) (oah_pool_idle_slots) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} is full and sessions have waited over five minutes"
          runbook_url: docs/how-to/runbooks.md#oahpoolfull
      - alert: OahWebhooksWaiting
        expr: |
          max by (namespace, oah_deployment) (oah_webhook_oldest_pending_age_seconds) > 3600
            or max by (namespace, oah_deployment) (oah_webhooks_off) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Webhook deliveries are failing"
          runbook_url: docs/how-to/runbooks.md#oahwebhookswaiting
      - alert: OahMessagesOverdue
        expr: max by (namespace, oah_deployment) (oah_messages_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages are not reaching agents that are ready for them"
          runbook_url: docs/how-to/runbooks.md#oahmessagesoverdue
      - alert: OahQuarantine
        expr: sum by (namespace, oah_deployment) (increase(oah_runs_quarantined_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Runs were quarantined after repeatedly losing their worker"
          runbook_url: docs/how-to/runbooks.md#oahquarantine
      - alert: OahDeadLettersEvicted
        expr: sum by (namespace, oah_deployment, kind) (increase(oah_dead_letters_total{what="evicted"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Unresolved {{ $labels.kind }} dead letters were evicted"
          runbook_url: docs/how-to/runbooks.md#oahdeadlettersevicted
      - alert: OahWitnessOld
        expr: max by (namespace, oah_deployment, instance, witness) (oah_witness_age_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} cannot {{ $labels.witness }} its sessions"
          runbook_url: docs/how-to/runbooks.md#oahwitnessold
      - alert: OahAgentsFenced
        expr: sum by (namespace, oah_deployment, instance) (increase(oah_agents_killed_total{reason="deadman"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Worker {{ $labels.instance }} killed agents whose leases expired"
          runbook_url: docs/how-to/runbooks.md#oahagentsfenced
      - alert: OahRepairs
        expr: sum by (namespace, oah_deployment, repair) (increase(oah_reconcile_repairs_total[30m])) > 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Reconciliation keeps making {{ $labels.repair }} repairs"
          runbook_url: docs/how-to/runbooks.md#oahrepairs
      - alert: OahPressure
        expr: max by (namespace, oah_deployment, instance, resource) (oah_worker_pressure) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} is under {{ $labels.resource }} pressure"
          runbook_url: docs/how-to/runbooks.md#oahpressure
      - alert: OahWorkerCheckFailed
        expr: max by (namespace, oah_deployment, instance, check) (oah_worker_check_failed) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Worker {{ $labels.instance }} accepts no runs because its {{ $labels.check }} check fails"
          runbook_url: docs/how-to/runbooks.md#oahworkercheckfailed
      - alert: OahWorkerUnisolated
        expr: max by (namespace, oah_deployment, instance) (oah_worker_unisolated) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} does not isolate its sessions from each other"
          runbook_url: docs/how-to/runbooks.md#oahworkerunisolated
      - alert: OahPodHoldsUnsavedFiles
        expr: max by (namespace, oah_deployment, instance) (oah_worker_holds_unsaved) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Single-use worker {{ $labels.instance }} has the only copy of its session's files"
          runbook_url: docs/how-to/runbooks.md#oahpodholdsunsavedfiles
      - alert: OahSessionsNotArchived
        expr: |
          sum by (namespace, oah_deployment, instance) (increase(oah_session_archive_failures_total[1h])) > 0
            unless on (namespace, oah_deployment) max by (namespace, oah_deployment) (oah_unsaved_sessions) == 0
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} holds the only copy of a session's files"
          runbook_url: docs/how-to/runbooks.md#oahsessionsnotarchived
      - alert: OahWorkUnsaved
        expr: max by (namespace, oah_deployment) (oah_unsaved_sessions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} session(s) have work that no snapshot or checkpoint holds"
          runbook_url: docs/how-to/runbooks.md#oahworkunsaved
      - alert: OahBaseDamaged
        expr: |
          max by (namespace, oah_deployment) (oah_sessions_on_damaged_bases) > 0
            or sum by (namespace, oah_deployment) (increase(oah_damaged_base_restores_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Sessions depend on a shared base that has a missing or changed blob"
          runbook_url: docs/how-to/runbooks.md#oahbasedamaged
      - alert: OahFilesLost
        expr: sum by (namespace, oah_deployment) (increase(oah_file_losses_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A run has continued without files that its session had before"
          runbook_url: docs/how-to/runbooks.md#oahfileslost
      - alert: OahOutcomesUnsettled
        expr: max by (namespace, oah_deployment, instance) (oah_outcomes_unsettled) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} cannot record run results"
          runbook_url: docs/how-to/runbooks.md#oahoutcomesunsettled
      - alert: OahRolloutFailed
        expr: sum by (namespace, oah_deployment) (increase(oah_rollouts_total{state="failed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A rolling restart failed"
          runbook_url: docs/how-to/runbooks.md#oahrolloutfailed
      - alert: OahRolloutStuck
        expr: max by (namespace, oah_deployment) (oah_rollouts_open) > 0
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "A rolling restart has lasted over six hours"
          runbook_url: docs/how-to/runbooks.md#oahrolloutstuck
      - alert: OahScalingFails
        expr: sum by (namespace, oah_deployment, pool, target) (increase(oah_scale_target_failures_total[10m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} cannot be scaled through {{ $labels.target }}"
          runbook_url: docs/how-to/runbooks.md#oahscalingfails
      - alert: OahPodsCannotStart
        expr: max by (namespace, oah_deployment, pool) (oah_pods_cannot_start) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "New pods of pool {{ $labels.pool }} cannot start; oah doctor quotes the reason"
          runbook_url: docs/how-to/runbooks.md#oahpodscannotstart
      - alert: OahPodsExceedLimits
        expr: sum by (namespace, oah_deployment, pool, cause) (increase(oah_dead_pods_total{cause!="other"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Kubernetes ended a pod of pool {{ $labels.pool }} for its {{ $labels.cause }}"
          runbook_url: docs/how-to/runbooks.md#oahpodsexceedlimits
      - alert: OahDrainsForHours
        expr: max by (namespace, oah_deployment, pool) (oah_scale_units{what="going"}) > 0
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "Pool {{ $labels.pool }} has been scaling down for over six hours"
          runbook_url: docs/how-to/runbooks.md#oahdrainsforhours
      - alert: OahBusDeadLetters
        expr: max by (namespace, oah_deployment) (oah_bus_dlq_messages) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Bus messages could not be published"
          runbook_url: docs/how-to/runbooks.md#oahbusdeadletters
      - alert: OahBusUndelivered
        expr: max by (namespace, oah_deployment) (oah_bus_oldest_undelivered_seconds) > 3600
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "Bus messages have been unread for over an hour"
          runbook_url: docs/how-to/runbooks.md#oahbusundelivered
      - alert: OahBusRejections
        expr: sum by (namespace, oah_deployment) (increase(oah_bus_received_total{state="rejected"}[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The relay is rejecting bus messages"
          runbook_url: docs/how-to/runbooks.md#oahbusrejections
      - alert: OahBusRelayFailing
        expr: sum by (namespace, oah_deployment, loop) (rate(oah_loop_failures_total{loop=~"bus_read|bus_work"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The relay cannot reach the bus broker or the database"
          runbook_url: docs/how-to/runbooks.md#oahbusrelayfailing
      - alert: OahStoreErrors
        expr: |
          sum by (namespace, oah_deployment, kind) (rate(oah_redis_errors_total{kind=~"timeout|connection"}[5m])) > 0.1
            or sum by (namespace, oah_deployment, kind) (rate(oah_sql_errors_total{kind=~"unavailable|in_doubt"}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Calls to Redis or SQL are failing ({{ $labels.kind }})"
          runbook_url: docs/how-to/runbooks.md#oahstoreerrors
      - alert: OahTraceExportFailing
        expr: sum by (namespace, oah_deployment) (rate(oah_loop_failures_total{loop="traces"}[2m])) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Traces cannot be exported"
          runbook_url: docs/how-to/runbooks.md#oahtraceexportfailing
      - alert: OahDutyBehind
        # Failures of tracing and scaling have their own alerts.
        expr: |
          max by (namespace, oah_deployment, loop) (oah_duty_delay_seconds) > 300
            unless on (namespace, oah_deployment, loop) rate(oah_loop_failures_total{loop=~"traces|scale-.*"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader's thread {{ $labels.loop }} has a duty that hangs or keeps failing"
          runbook_url: docs/how-to/runbooks.md#oahdutybehind
      - alert: OahRetentionBehind
        expr: max by (namespace, oah_deployment, what) (oah_retention_overdue_seconds) > 21600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Retention is more than six hours behind for {{ $labels.what }}"
          runbook_url: docs/how-to/runbooks.md#oahretentionbehind
      - alert: OahRunsFailing
        expr: max by (namespace, oah_deployment, pool) (oah_pool_failing) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Many runs in pool {{ $labels.pool }} are failing"
          runbook_url: docs/how-to/runbooks.md#oahrunsfailing
      - alert: OahProviderRefuses
        expr: max by (namespace, oah_deployment, code) (oah_recent_failed_runs{code=~"provider_authentication|provider_quota"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A model provider refuses a key ({{ $labels.code }})"
          runbook_url: docs/how-to/runbooks.md#oahproviderrefuses
      - alert: OahProviderUnavailable
        expr: |
          sum by (namespace, oah_deployment, origin) (rate(oah_provider_responses_total{outcome="provider_unavailable"}[5m]))
            / sum by (namespace, oah_deployment, origin) (rate(oah_provider_responses_total[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 25% of the requests to {{ $labels.origin }} fail"
          runbook_url: docs/how-to/runbooks.md#oahproviderunavailable
      - alert: OahProviderFailsRuns
        expr: max by (namespace, oah_deployment, pool) (oah_recent_failed_runs{code="provider_unavailable"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Runs in pool {{ $labels.pool }} have failed because their model provider was unavailable"
          runbook_url: docs/how-to/runbooks.md#oahproviderfailsruns
      - alert: OahProviderRateLimited
        expr: max by (namespace, oah_deployment) (avg_over_time(oah_long_waiting_runs{reason="provider_rate_limit"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Runs keep waiting for a model provider's rate limit"
          runbook_url: docs/how-to/runbooks.md#oahproviderratelimited
      - alert: OahWatchFailing
        expr: max by (namespace, oah_deployment) (oah_watched_repositories{state="failing"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watched repository cannot be polled"
          runbook_url: docs/how-to/runbooks.md#oahwatchfailing
      - alert: OahConnectionsScarce
        expr: |
          max by (namespace, oah_deployment) (oah_sql_connections{kind="used"})
            / max by (namespace, oah_deployment) (oah_sql_connections{kind="allowed"}) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 90% of PostgreSQL's connections are in use"
          runbook_url: docs/how-to/runbooks.md#oahconnectionsscarce
