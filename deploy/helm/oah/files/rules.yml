# What each alert means and what to do: docs/how-to/observe.md
groups:
  - name: oah
    rules:
      - alert: OahNoLeader
        expr: sum(oah_leader) < 1 or absent(oah_leader)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: Nobody recovers, promotes or reconciles}
      - alert: OahTwoLeaders
        expr: sum(oah_leader) > 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: Two processes think that they lead}
      - alert: OahNoWorkers
        expr: sum(oah_queued_runs) > 0 unless on() sum(oah_workers_active) > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: Runs wait and no worker is alive}
      - alert: OahReadyTooOld
        expr: max(oah_oldest_ready_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations: {summary: Sessions wait longer than a minute}
      - alert: OahRunsWithoutHeartbeat
        expr: max(oah_running_runs_without_heartbeat) > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: Active runs whose owner is gone are not recovered}
      - alert: OahLaneWithoutWorker
        expr: max by (lane) (oah_lane_without_worker_sessions) > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "Sessions of lane {{ $labels.lane }} wait and no worker takes them"}
      - alert: OahCancelUnheeded
        expr: max(oah_cancels_unheeded) > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: Runs that were asked to stop do not end}
      - alert: OahUnkillable
        expr: max(oah_unkillable_sessions) > 0
        labels: {severity: critical}
        annotations: {summary: A process could not be killed and holds its session}
      - alert: OahSessionsWithoutPlace
        expr: max(oah_sessions_without_place) > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: Waiting sessions that Redis does not know and reconcile does not repair}
      - alert: OahStaleReady
        expr: max(oah_stale_ready_sessions) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: Sessions are offered with nothing to start; they are counted and scaled for}
      - alert: OahPoolFull
        expr: max by (pool) (oah_pool_oldest_wait_seconds) > 300 and max by (pool) (oah_pool_idle_slots) == 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Sessions of pool {{ $labels.pool }} wait for minutes and no slot of it is free"}
      - alert: OahWebhooksWaiting
        expr: max(oah_webhook_oldest_pending_age_seconds) > 3600 or max(oah_webhooks_off) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: A receiver of webhooks takes nothing}
      - alert: OahMessagesOverdue
        expr: max(oah_messages_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: Messages wait for agents that are ready for them}
      - alert: OahQuarantine
        expr: sum(increase(oah_runs_quarantined_total[15m])) > 0
        labels: {severity: warning}
        annotations: {summary: Runs were set aside after their recovery attempts}
      - alert: OahDeadLettersEvicted
        expr: sum by (kind) (increase(oah_dead_letters_total{what="evicted"}[15m])) > 0
        labels: {severity: warning}
        annotations: {summary: Dead letters gave way to newer ones before anybody looked at them}
      - alert: OahWitnessOld
        expr: max by (instance, witness) (oah_witness_age_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has no answer to {{ $labels.witness }}"}
      - alert: OahAgentsFenced
        expr: sum by (instance) (increase(oah_agents_killed_total{reason="deadman"}[5m])) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} could prove its sessions to neither store"}
      - alert: OahRepairs
        expr: sum by (repair) (increase(oah_reconcile_repairs_total[30m])) > 10
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "Reconcile keeps repairing: {{ $labels.repair }}"}
      - alert: OahPressure
        expr: max by (instance, resource) (oah_worker_pressure) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is short of {{ $labels.resource }} and takes no new runs"}
      - alert: OahOutcomesUnsettled
        expr: max by (instance) (oah_outcomes_unsettled) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Outcomes of {{ $labels.instance }} wait for the database"}
      - alert: OahRolloutFailed
        expr: sum(increase(oah_rollouts_total{state="failed"}[1h])) > 0
        labels: {severity: warning}
        annotations: {summary: A rolling restart stopped halfway}
      - alert: OahRolloutStuck
        expr: max(oah_rollouts_open) > 0
        for: 6h
        labels: {severity: info}
        annotations: {summary: A rolling restart goes on for hours}
      - alert: OahScalingFails
        expr: sum by (pool, target) (increase(oah_scale_target_failures_total[10m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Pool {{ $labels.pool }} cannot be scaled: {{ $labels.target }} refuses or does not answer"}
      - alert: OahDrainsForHours
        expr: max by (pool) (oah_scale_units{what="going"}) > 0
        for: 6h
        labels: {severity: info}
        annotations: {summary: "Workers of pool {{ $labels.pool }} are to go and still work"}
      - alert: OahBusDeadLetters
        expr: max(oah_bus_dlq_messages) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Bus messages could not be published: fix the broker, then run oah bus redrive"}
      - alert: OahBusUndelivered
        expr: max(oah_bus_oldest_undelivered_seconds) > 3600
        for: 5m
        labels: {severity: info}
        annotations: {summary: A caller or runtime has not read its bus messages for an hour}
      - alert: OahBusRejections
        expr: sum(increase(oah_bus_received_total{state="rejected"}[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The relay rejects bus messages: see oah dead-letter list and the callers' responses"}
      - alert: OahBusRelayFailing
        expr: sum by (loop) (rate(oah_loop_failures_total{loop=~"bus_read|bus_work"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: The relay cannot reach the bus broker or the database}
      - alert: OahStoreErrors
        expr: |
          sum by (kind) (rate(oah_redis_errors_total{kind=~"timeout|connection"}[5m])) > 0.1
            or sum by (kind) (rate(oah_sql_errors_total{kind=~"unavailable|in_doubt"}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A store answers badly: {{ $labels.kind }}"}
