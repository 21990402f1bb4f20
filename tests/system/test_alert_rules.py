"""Unit-test the alert rules and the cost panel with promtool."""

import json
from pathlib import Path

import pytest
import yaml

from tests.support.servers.prometheus import RULES, promtool

# Series have one sample a minute. A number is a constant, and "0+N" is a counter that grows by N per minute.
HEALTHY = {
    "up": 1,
    "oah_build_info": 1,
    "oah_leader": 1,
    "oah_workers_active": 1,
    'oah_http_requests_total{route="/v1/runs",status="200"}': "0+100",
}
FAULTS = {
    "OahTargetDown": {"up": 0},
    "OahHttpErrors": {'oah_http_requests_total{route="/v1/runs",status="503"}': "0+6"},
    "OahNoLeader": {"oah_leader": 0},
    "OahTwoLeaders": {'oah_leader{instance="second"}': 1},
    "OahNoWorkers": {"oah_ready_runs": 1, "oah_workers_active": 0},
    "OahReadyTooOld": {"oah_oldest_ready_age_seconds": 61},
    "OahRunsWithoutHeartbeat": {"oah_running_runs_without_heartbeat": 1},
    "OahLaneWithoutWorker": {"oah_lane_without_worker_sessions": 1},
    "OahCancelUnheeded": {"oah_cancels_unheeded": 1},
    "OahUnkillable": {"oah_unkillable_sessions": 1},
    "OahSessionsWithoutPlace": {"oah_sessions_without_place": 1},
    "OahStaleReady": {"oah_stale_ready_sessions": 1},
    "OahPoolFull": {"oah_pool_oldest_wait_seconds": 301, "oah_pool_idle_slots": 0},
    "OahWebhooksWaiting": {"oah_webhooks_off": 1},
    "OahMessagesOverdue": {"oah_messages_overdue": 1},
    "OahQuarantine": {"oah_runs_quarantined_total": "0+1"},
    "OahDeadLettersEvicted": {'oah_dead_letters_total{what="evicted"}': "0+1"},
    "OahWitnessOld": {"oah_witness_age_seconds": 31},
    "OahAgentsFenced": {'oah_agents_killed_total{reason="deadman"}': "0+1"},
    "OahRepairs": {"oah_reconcile_repairs_total": "0+1"},
    "OahPressure": {"oah_worker_pressure": 1},
    "OahWorkerCheckFailed": {"oah_worker_check_failed": 1},
    "OahWorkerUnisolated": {"oah_worker_unisolated": 1},
    "OahPodHoldsUnsavedFiles": {"oah_worker_holds_unsaved": 1},
    "OahSessionsNotArchived": {"oah_session_archive_failures_total": "0+1"},
    "OahBaseDamaged": {"oah_sessions_on_damaged_bases": 1},
    "OahFilesLost": {"oah_file_losses_total": "0+1"},
    "OahWorkUnsaved": {"oah_unsaved_sessions": 1},
    "OahOutcomesUnsettled": {"oah_outcomes_unsettled": 1},
    "OahRolloutFailed": {'oah_rollouts_total{state="failed"}': "0+1"},
    "OahRolloutStuck": {"oah_rollouts_open": 1},
    "OahScalingFails": {"oah_scale_target_failures_total": "0+1"},
    "OahPodsCannotStart": {"oah_pods_cannot_start": 1},
    "OahPodsExceedLimits": {'oah_dead_pods_total{cause="disk_limit"}': "0+1"},
    "OahDrainsForHours": {'oah_scale_units{what="going"}': 1},
    "OahBusDeadLetters": {"oah_bus_dlq_messages": 1},
    "OahBusUndelivered": {"oah_bus_oldest_undelivered_seconds": 3601},
    "OahBusRejections": {'oah_bus_received_total{state="rejected"}': "0+1"},
    "OahBusRelayFailing": {'oah_loop_failures_total{loop="bus_read"}': "0+1"},
    "OahStoreErrors": {'oah_sql_errors_total{kind="unavailable"}': "0+7"},
    "OahTraceExportFailing": {
        'oah_loop_failures_total{loop="traces"}': "0+1",
        'oah_duty_delay_seconds{loop="traces"}': "0+60",
    },
    "OahRetentionBehind": {"oah_retention_overdue_seconds": 21601},
    "OahDutyBehind": {'oah_duty_delay_seconds{loop="prune"}': "0+60"},
    "OahRunsFailing": {"oah_pool_failing": 1},
    "OahProviderRefuses": {'oah_recent_failed_runs{code="provider_authentication"}': 1},
    "OahProviderUnavailable": {'oah_provider_responses_total{outcome="provider_unavailable"}': "0+5"},
    "OahProviderRateLimited": {'oah_long_waiting_runs{reason="provider_rate_limit"}': 1},
    "OahProviderFailsRuns": {'oah_recent_failed_runs{code="provider_unavailable"}': 1},
    "OahWatchFailing": {'oah_watched_repositories{state="failing"}': 1},
    "OahConnectionsScarce": {'oah_sql_connections{kind="used"}': 95, 'oah_sql_connections{kind="allowed"}': 97},
}
HARMLESS = {
    "failing-checks": {'oah_recent_failed_runs{code="check_failed"}': 9, "oah_pool_failing": 0},
    "rare-overload": FAULTS["OahProviderUnavailable"] | {'oah_provider_responses_total{outcome="ok"}': "0+100"},
    "delayed-run": {"oah_workers_active": 0, "oah_queued_runs": 1, "oah_deferred_runs": 1, "oah_ready_runs": 0},
    "paused-pool": {"oah_workers_active": 0, "oah_ready_runs": 1, "oah_pool_capped_sessions": 1, "oah_pool_ready": 0},
    "standby-controller": {'oah_leader{instance="second"}': 0},
    "client-errors": {'oah_http_requests_total{route="/v1/runs",status="404"}': "0+100"},
    "draining-api": {'oah_http_requests_total{route="/readyz",status="503"}': "0+100"},
    "busy-pool": {"oah_pool_oldest_wait_seconds": 5, "oah_pool_idle_slots": 0},
    "saved-again": FAULTS["OahSessionsNotArchived"] | {"oah_unsaved_sessions": 0},
    "old-quarantine": {"oah_runs_quarantined_total": 3},
}


def assert_alerts(directory: Path, deployments: dict[str, dict], expected: dict[str, str]) -> None:
    """Assert that after seven hours, exactly the expected alert of each deployment is firing."""
    inputs = []
    for deployment, series in deployments.items():
        for selector, value in series.items():
            metric, _, labels = selector.rstrip("}").partition("{")
            values = value if isinstance(value, str) else f"{value}+0"
            inputs.append({"series": f'{metric}{{oah_deployment="{deployment}",{labels}}}', "values": f"{values}x420"})
    samples = [
        {"labels": f'{{alertname="{alert}",{name and f"oah_deployment={name!r}"}}}', "value": 1}
        for name, alert in expected.items()
    ]
    query = 'count by (alertname, oah_deployment) (ALERTS{alertstate="firing"})'
    check = {"expr": query, "eval_time": "7h", "exp_samples": samples}
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}
    path = directory / "test.yml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": "10m", "tests": [test]}))
    assert "SUCCESS" in promtool("test", "rules", path)


def test_rules_load_and_each_has_a_test() -> None:
    assert f"SUCCESS: {len(FAULTS)} rules found" in promtool("check", "rules", RULES)


def test_each_fault_fires_only_its_alert_in_its_deployment(tmp_path: Path) -> None:
    deployments = {name: HEALTHY | series for name, series in (FAULTS | HARMLESS).items()}
    assert_alerts(tmp_path, deployments, {name: name for name in FAULTS})


def test_alerts_work_without_the_deployment_label(tmp_path: Path) -> None:
    series = HEALTHY | FAULTS["OahNoWorkers"] | {'up{job="unrelated"}': 0}
    assert_alerts(tmp_path, {"": series}, {"": "OahNoWorkers"})


def test_missing_controller_is_not_hidden_by_another_deployment(tmp_path: Path) -> None:
    assert_alerts(tmp_path, {"a": HEALTHY, "b": {"oah_build_info": 1}}, {"b": "OahNoLeader"})


def test_absence_of_all_targets_fires_an_alert(tmp_path: Path) -> None:
    assert_alerts(tmp_path, {}, {"": "OahNoLeader"})


@pytest.mark.release
def test_cost_panel_shows_the_exact_total_across_restarts(tmp_path: Path) -> None:
    # There is one sample a minute, and the panel covers the second hour.
    histories = {
        "steady": ("0+1x120", 60),
        "idle": ("7+0x120", 0),
        "new": ("_x90 3 5+0x29", 5),
        "ended": ("_x70 3 5 stale", 5),
        "missed-scrape": ("4+0x80 stale _ 6+0x37", 2),
        "restarted": ("4+0x70 9 stale _x20 1 2+0x26", 7),
        "new-and-restarted": ("_x70 3 5 stale _x20 1 2+0x26", 7),
        "restarted-before": ("9+0x30 stale _x60 2+0x28", 2),
    }
    panels = json.loads((RULES.parents[2] / "grafana/dashboards/usage.json").read_text())["panels"]
    [query] = [each["targets"][0]["expr"].replace("$__range", "1h") for each in panels if each["title"] == "Cost"]
    inputs = [
        {"series": f'oah_model_cost_usd_total{{oah_deployment="{name}"}}', "values": values}
        for name, (values, _) in histories.items()
    ]
    checks = [
        {"expr": query.replace("$deployment", name), "eval_time": "2h30s", "exp_samples": [{"value": total}]}
        for name, (_, total) in histories.items()
    ]
    path = tmp_path / "test.yml"
    path.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "input_series": inputs, "promql_expr_test": checks}]}))
    assert "SUCCESS" in promtool("test", "rules", path)
