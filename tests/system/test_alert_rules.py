"""Unit-test the alert rules and the overview's figures with promtool."""

from pathlib import Path

import yaml

from tests.support.dashboards.reader import find_query
from tests.support.servers.prometheus import RULES, promtool

# Series have one sample a minute. A number is a constant, and "0+N" is a counter that grows by N per minute.
HEALTHY = {
    "up": 1,
    "oah_build_info": 1,
    "oah_worker_info": 1,
    "oah_leader": 1,
    "oah_workers_active": 1,
    'oah_http_requests_total{route="/v1/runs",status="200"}': "0+100",
}


def problem(kind, runs=0):
    return {"oah_problems": 1, f'oah_problem_runs{{kind="{kind}",culprit="x"}}': runs}


def finished(**outcomes):
    return {f'oah_finished_runs_total{{outcome="{name}"}}': values for name, values in outcomes.items()}


FAULTS = {
    "OahWorkerBroken": problem("broken_worker"),
    "OahRepositoryRefuses": problem("repository_credential"),
    "OahRepositoryUnavailable": problem("repository_outage"),
    "OahRunsSilent": problem("silent_runs"),
    "OahWorkspaceFlood": problem("flood"),
    "OahScheduleStalled": problem("stalled_schedule"),
    "OahWakeChain": problem("wake_chain"),
    "OahFilesNotDeleted": problem("undeleted_files"),
    "OahSessionsHeld": problem("session_held"),
    "OahPodLost": problem("lost_pod"),
    "OahDatabaseLoginRefused": {'oah_sql_errors_total{kind="login_refused"}': "0+1"},
    "OahStartBudgetBurn": {"oah_pool_oldest_wait_seconds": "90 0+0x18 " * 21 + "0+0"},
    "OahFailureBudgetBurn": finished(completed="0+9", platform_failed="0+1"),
    "OahTargetDown": {"up": 0},
    "OahHttpErrors": {'oah_http_requests_total{route="/v1/runs",status="503"}': "0+6"},
    "OahNoLeader": {"oah_leader": 0},
    "OahTwoLeaders": {'oah_leader{instance="second"}': 1},
    "OahNoWorkers": {"oah_ready_runs": 1, "oah_pool_ready": 1, "oah_workers_active": 0},
    "OahReadyTooOld": {"oah_pool_oldest_wait_seconds": 61},
    "OahRunsWithoutHeartbeat": {"oah_running_runs_without_heartbeat": 1},
    "OahLaneWithoutWorker": {"oah_lane_without_worker_sessions": 1},
    "OahCancelUnheeded": {"oah_cancels_unheeded": 1},
    "OahUnkillable": {"oah_unkillable_sessions": 1},
    "OahSessionsWithoutPlace": {"oah_sessions_without_place": 1},
    "OahStaleReady": {"oah_stale_ready_sessions": 1},
    "OahPoolFull": {"oah_pool_oldest_wait_seconds": 301, "oah_pool_idle_slots": 0},
    "OahWebhooksWaiting": {"oah_webhooks_off": 1},
    "OahMessagesOverdue": {"oah_messages_overdue": 1},
    "OahQuarantine": problem("quarantine"),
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
    "OahRunsFailing": problem("failing_pool"),
    "OahProviderRefuses": {'oah_recent_failed_runs{code="provider_authentication"}': 1},
    "OahProviderUnavailable": {'oah_provider_responses_total{outcome="provider_unavailable"}': "0+5"},
    "OahProviderRateLimited": {'oah_long_waiting_runs{reason="provider_rate_limit"}': 1},
    "OahProviderFailsRuns": {'oah_recent_failed_runs{code="provider_unavailable"}': 1},
    "OahWatchFailing": {'oah_watched_repositories{state="failing"}': 1},
    "OahConnectionsScarce": {'oah_sql_connections{kind="used"}': 95, 'oah_sql_connections{kind="allowed"}': 97},
}
FULL = FAULTS["OahPoolFull"]
FAILING = {"oah_pool_failing": 1} | finished(platform_failed="0+9")
UNSERVED = FULL | FAULTS["OahLaneWithoutWorker"] | {"oah_pool_slots": 0}
# Each cause with all of its symptoms.
INCIDENTS = {
    "OahNoLeader": {"oah_leader": 0, 'up{instance="c"}': 0, 'oah_build_info{instance="c",process="controller"}': 1},
    "OahNoWorkers": UNSERVED | FAULTS["OahNoWorkers"],
    "OahLaneWithoutWorker": UNSERVED | problem("no_workers") | {"oah_pool_capped_sessions": 9},
    "OahRunsSilent": FULL | problem("silent_runs", 8) | {"oah_pool_running": 8},
    "OahWorkspaceFlood": FULL | problem("flood"),
    "OahPressure": FULL | FAULTS["OahPressure"] | problem("worker_pressure") | {"oah_pool_slots": 0},
    "OahWorkerBroken": FAILING | problem("broken_worker"),
    "OahRunsFailing": FAILING | problem("failing_pool"),
    "OahProviderRefuses": FAILING | FAULTS["OahProviderRefuses"] | problem("rejected_key"),
    "OahProviderUnavailable": (
        FAILING | FAULTS["OahProviderUnavailable"] | FAULTS["OahProviderFailsRuns"] | problem("provider_outage")
    ),
    "OahQuarantine": FAULTS["OahQuarantine"] | {"oah_runs_quarantined_total": "0+1"},
    "OahFilesLost": {"oah_finished_runs_lost_files_total": "0+0x400 1+0", "oah_file_losses_total": "_x400 1+0"},
    "OahPodHoldsUnsavedFiles": (
        FAULTS["OahPodHoldsUnsavedFiles"] | FAULTS["OahSessionsNotArchived"] | FAULTS["OahWorkUnsaved"]
    ),
    "OahDatabaseLoginRefused": FAULTS["OahDatabaseLoginRefused"] | FAULTS["OahStoreErrors"],
}
HARMLESS = {
    "capped-workspace": {"oah_oldest_ready_age_seconds": 900, "oah_pool_oldest_wait_seconds": 0},
    "paused-lane": {"oah_lane_without_worker_sessions": 2, "oah_pool_capped_sessions": 2},
    "failing-tasks": finished(completed="0+200", task_failed="0+100", platform_failed="0+1"),
    "lone-failure": finished(platform_failed="0+0x398 1+0"),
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


def assert_values(directory, series, checks, *, interval="1m", rules=()):
    """Assert the value of each query at its time. None stands for no result."""
    inputs = [{"series": selector, "values": values} for selector, values in series.items()]
    expected = [
        {"expr": query, "eval_time": time, "exp_samples": [] if value is None else [{"value": value}]}
        for query, time, value in checks
    ]
    test = {"interval": interval, "input_series": inputs, "promql_expr_test": expected}
    path = directory / "test.yml"
    path.write_text(yaml.safe_dump({"rule_files": rules, "evaluation_interval": interval, "tests": [test]}))
    assert "SUCCESS" in promtool("test", "rules", path)


def test_rules_load_and_each_has_a_test() -> None:
    assert "SUCCESS" in promtool("check", "rules", RULES)
    [group] = yaml.safe_load(RULES.read_text())["groups"]
    assert {rule["alert"] for rule in group["rules"] if "alert" in rule} == FAULTS.keys()


def test_each_fault_fires_only_its_alert_in_its_deployment(tmp_path: Path) -> None:
    deployments = {name: HEALTHY | series for name, series in (FAULTS | HARMLESS).items()}
    assert_alerts(tmp_path, deployments, {name: name for name in FAULTS})


def test_a_cause_with_many_symptoms_fires_one_alert(tmp_path: Path) -> None:
    deployments = {name: HEALTHY | series for name, series in INCIDENTS.items()}
    assert_alerts(tmp_path, deployments, {name: name for name in INCIDENTS})


def test_one_silent_run_or_pressed_worker_does_not_hide_a_full_pool(tmp_path: Path) -> None:
    levels = FULL | problem("silent_runs", 1) | FAULTS["OahPressure"] | {"oah_pool_running": 80, "oah_pool_slots": 80}
    series = {selector: f"{value}+0x15" for selector, value in (levels | {"oah_worker_info": 1}).items()}
    query = 'count(ALERTS{alertstate="firing",alertname=~"OahPoolFull|OahRunsSilent|OahPressure"})'
    assert_values(tmp_path, series, [(query, "15m", 3)], rules=[str(RULES)])


def test_alerts_last_through_a_change_of_leader_and_end_with_their_causes(tmp_path: Path) -> None:
    # There are four samples a minute. No controller leads in the eleventh minute, and the causes end after the 13th.
    series = {}
    causes = ('oah_problem_runs{kind="quarantine",', 'oah_lane_without_worker_sessions{lane="a/b",')
    for selector in (*causes, "oah_problems{", "oah_sessions_without_place{", "oah_messages_overdue{"):
        series[f'{selector}instance="old"}}'] = "1+0x39 stale"
        series[f'{selector}instance="new"}}'] = "_x44 1+0x8 " + ("stale" if selector in causes else "0+0x9")
    query = 'count(ALERTS{alertstate="firing",alertname!="OahNoLeader"}) or vector(0)'
    checks = [(query, f"{seconds}s", 4) for seconds in range(570, 780, 15)]
    assert_values(tmp_path, series, [*checks, (query, "13m15s", 0)], interval="15s", rules=[str(RULES)])


def test_alerts_name_the_worker_and_keep_clusters_apart(tmp_path: Path) -> None:
    series = {
        'oah_worker_info{cluster="east",instance="a:1",worker="w-1",pod="p"}': "1+0x9",
        'oah_worker_info{cluster="west",instance="a:1",worker="w-2"}': "1+0x9",
        **{f'oah_worker_unisolated{{cluster="{name}",instance="a:1"}}': "1+0x9" for name in ("east", "west")},
    }
    alerts = ('cluster="east",worker="w-1",pod="p"', 'cluster="west",worker="w-2"')
    assert_values(tmp_path, series, [(f"count(ALERTS{{{each}}})", "5m", 1) for each in alerts], rules=[str(RULES)])


def test_links_take_the_cluster_from_the_external_labels(tmp_path: Path) -> None:
    [group] = yaml.safe_load(RULES.read_text())["groups"]
    [annotations] = (rule["annotations"] for rule in group["rules"] if rule.get("alert") == "OahNoLeader")
    link = annotations["dashboard_url"].partition("&")[0] + "&var-cluster=eu1&var-deployment="
    alert = {"exp_labels": {"severity": "critical"}, "exp_annotations": annotations | {"dashboard_url": link}}
    check = {"eval_time": "5m", "alertname": "OahNoLeader", "exp_alerts": [alert]}
    test = {"external_labels": {"cluster": "eu1"}, "input_series": [], "alert_rule_test": [check]}
    path = tmp_path / "test.yml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
    assert "SUCCESS" in promtool("test", "rules", path)


def test_alerts_work_without_the_deployment_label(tmp_path: Path) -> None:
    series = HEALTHY | FAULTS["OahNoWorkers"] | {'up{job="unrelated"}': 0}
    assert_alerts(tmp_path, {"": series}, {"": "OahNoWorkers"})


def test_missing_controller_is_not_hidden_by_another_deployment(tmp_path: Path) -> None:
    assert_alerts(tmp_path, {"a": HEALTHY, "b": {"oah_build_info": 1}}, {"b": "OahNoLeader"})


def test_absence_of_all_targets_fires_an_alert(tmp_path: Path) -> None:
    assert_alerts(tmp_path, {}, {"": "OahNoLeader"})


def test_cost_is_exact_across_leaders_and_absent_without_current_data(tmp_path: Path) -> None:
    # Each case has the samples of its leaders, one a minute. The panel covers the second hour.
    cases = {
        "steady": (["0+1x120"], 60),
        "idle": (["7+0x120"], 0),
        "new-prometheus": (["_x90 900 905+0x29"], 5),
        "restarted": (["4+0x70 9 stale _x20 11+0x27"], 7),
        "new-leader": (["4+0x70 9 stale", "_x80 12+0x40"], 8),
        "two-leaders": (["0+1x120", "_x119 119 120"], 60),
        "no-leader": (["0+1x118 stale"], None),
        "hung-leader": (["7+0x120"], None),
    }
    series = {
        f'{metric}{{oah_deployment="{name}",instance="{number}"}}': values
        for name, (leaders, _) in cases.items()
        for number, values in enumerate(leaders)
        for metric in ("oah_usage_cost_usd_total", "oah_queued_runs")
    }
    series['oah_duty_delay_seconds{oah_deployment="hung-leader",loop="gauges"}'] = "0+60x120"
    checks = [
        (find_query("overview", "Cost", deployment=name, __range="1h1s"), "2h", cost)
        for name, (_, cost) in cases.items()
    ]
    assert_values(tmp_path, series, checks)
