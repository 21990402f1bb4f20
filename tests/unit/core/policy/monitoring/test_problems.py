"""Test which facts become problems."""

from dataclasses import replace

import pytest

from oah.core.model.dispatch.breaker import PeerSuccess
from oah.core.model.fleet.problem import HeldRuns
from oah.core.policy.dispatch.breaker import add_failure
from oah.core.policy.dispatch.worker_breaker import Comparison
from oah.core.policy.monitoring import problems
from tests.support.samples.breakers import failure_of, open_worker_breaker, session_value, worker_value
from tests.support.samples.run_values import at

WORKERS = [worker_value("a"), worker_value("b")]
KEY = "provider_authentication"
BREAKER = add_failure(None, failure_of(session_value(), at(0)), at(0))


def ended(worker, runs, code=None, **fields):
    defaults = {"workspace": "default", "pool": "default", "lacked_command": False, "since": at(0)}
    return problems.Endings(worker=worker, runs=runs, code=code, **defaults | fields)


@pytest.mark.parametrize(
    ("endings", "expected"),
    [
        ([ended("a", 66), ended("a", 34, "exit_nonzero")], []),
        ([ended("a", 19, "exit_nonzero")], []),
        ([ended("a", 20, "exit_nonzero"), ended("b", 2)], [("failing_pool", "default")]),
        ([ended("a", 9, "exit_nonzero"), ended("b", 9)], []),
        ([ended("a", 9, "exit_nonzero", lacked_command=True), ended("b", 9)], [("broken_worker", "a")]),
        ([ended("a", 9, "agent_exited"), ended("b", 9, workspace="lab")], [("failing_pool", "default")]),
        ([ended("a", 9, "agent_exited"), ended("b", 9, "agent_exited")], [("failing_pool", "default")]),
        ([ended("a", 9, "setup_failed"), ended("b", 9)], [("broken_worker", "a")]),
        ([ended("a", 5, "repository_not_found")], []),
        ([ended("a", 9, KEY, workspace="shop")], []),
        ([ended("a", 9, KEY)], [("failing_pool", "default")]),
        ([ended("a", 9, KEY), ended("b", 9)], [("failing_pool", "default")]),
    ],
)
def test_failures_name_one_culprit(endings, expected):
    breakers = [problems.OpenBreaker(breaker=BREAKER, workspace="shop")]
    found = problems.find_failures(endings, breakers, WORKERS, lambda pool, code: [])
    assert [(each.kind, each.culprit) for each in found] == expected


OUTDONE = {"outdone": PeerSuccess(at(1))}
CONFIRMED = {"outdone": PeerSuccess(at(1), is_confirmed=True)}
CLONE = {"code": "repository_failed"}
BROKEN = ("broken_worker", "repair")
UNDECIDED = ("long_waits", "not known")


@pytest.mark.parametrize(
    ("fields", "peer", "has_waiting_run", "is_alive", "verdict"),
    [
        ({}, {}, True, True, None),
        (OUTDONE, {"busy": 4}, False, True, None),
        (OUTDONE, {"busy": 4}, True, True, UNDECIDED),
        (CLONE, {"busy": 4}, True, True, UNDECIDED),
        (CLONE | OUTDONE, {}, False, True, BROKEN),
        (CONFIRMED, {}, False, True, BROKEN),
        (CONFIRMED, {}, False, False, None),
        (CONFIRMED, {"cordoned": True}, True, True, None),
    ],
)
def test_workers_breaker_is_a_problem_if_it_is_at_fault_or_delays_runs(
    fields, peer, has_waiting_run, is_alive, verdict
):
    seen = Comparison(now=at(2), failing={"w.1"}, has_waiting_run=has_waiting_run)
    found = problems.OpenBreaker(breaker=replace(open_worker_breaker(), **fields), workspace="shop", comparison=seen)
    assert found.is_problem([worker_value(**peer), *[worker_value("w")] * is_alive]) is bool(verdict)
    if verdict:
        problem = problems.describe_breaker(found, at(2))
        culprit = "w" if verdict is BROKEN else "default"
        assert (problem.kind, problem.culprit, problem.commands[0]) == (verdict[0], culprit, "oah worker uncordon w")
        assert verdict[1] in problem.summary.lower()


def test_incident_of_a_breaker_spans_its_reopenings_and_codes_and_shows_its_hold():
    failed = [
        problems.FailedRun(ended_at=at(second), code=code, is_closed=second == 1)
        for second, code in ((1, KEY), (-600, KEY), (-1200, "provider_unavailable"), (-2400, "provider_quota"))
    ]
    held = HeldRuns(runs=24, since=at(0), until=at(1800))
    incident = problems.OpenBreaker(breaker=BREAKER, workspace="shop", held=held, failed=failed)
    found = problems.describe_breaker(incident, at(600))
    assert (found.since, found.runs) == (at(-1200), 27)
    assert [command.split()[5] for command in found.commands[1:]] == [KEY, "provider_unavailable"]
    assert all(command.endswith("--since 2029-12-31T23:40:00Z --yes --wait") for command in found.commands[1:])
    for words in ("3 run(s) failed (1 in closed", "up to 10 min", "ends in 20 min", "oah pause workspace shop"):
        assert words in found.summary


@pytest.mark.parametrize(
    ("endings", "severity"),
    [
        ([ended("a", 5, KEY, workspace="shop")], "error"),
        ([ended("a", 4, KEY, workspace="shop")], "warning"),
        ([ended("a", 5, KEY, workspace="shop"), ended("a", 99)], "warning"),
        ([ended("a", 5, KEY, workspace="lab")], "warning"),
    ],
)
def test_cause_of_a_failing_pool_is_an_error(endings, severity):
    found = problems.describe_breaker(problems.OpenBreaker(breaker=BREAKER, workspace="shop"), at(0))
    assert problems.grade_failures(found, endings).severity == severity


def test_quarantine_states_its_reason_and_requeues_nothing_unseen():
    reasons = {"waiting_tool_manual_resume_required": 1}
    found = problems.describe_quarantine(problems.Quarantine(workspace="shop", reasons=reasons, since=at(0)))
    assert "a tool may already have acted" in found.summary and "may have crashed" not in found.summary
    assert found.commands[-1].endswith("--dry-run")


@pytest.mark.parametrize("others", [[], [ended("b", 9)]], ids=["pool", "worker"])
@pytest.mark.parametrize("code", ["worker_lost", "host_lost", "worker_drained", "agent_exited"])
def test_cure_only_lists_the_runs_that_an_interruption_has_ended(code, others):
    [found] = problems.find_failures([ended("a", 9, code), *others], [], WORKERS, lambda pool, code: [])
    assert found.commands[-1].endswith("--yes --wait" if code == "agent_exited" else "--dry-run")


def test_incident_of_a_pool_reaches_back_to_the_last_pause():
    times = [at(0), at(-800), at(-1600), at(-2600)]
    [found] = problems.find_failures([ended("a", 9, KEY)], [], WORKERS, lambda pool, code: times)
    assert found.since == at(-1600)


@pytest.mark.parametrize(
    ("fields", "is_flood"),
    [
        ({}, True),
        ({"runs": 49}, False),
        ({"total": 90}, False),
        ({"is_capped": True}, False),
        ({"has_neighbours": False}, False),
    ],
)
def test_flood_is_most_of_a_shared_queue(fields, is_flood):
    defaults = {"runs": 60, "total": 60, "is_capped": False, "has_neighbours": True}
    assert problems.Backlog(workspace_id="ws", workspace="shop", **defaults | fields).is_flood is is_flood


@pytest.mark.parametrize(
    ("fields", "causes"),
    [
        ({"pressure": ("disk", "load"), "busy": 1}, ["disk"]),
        ({"pressure": ("memory",), "busy": 1}, []),
        ({"pressure": ("memory",)}, ["memory"]),
        ({"pressure": ("disk",), "cordoned": True}, []),
    ],
)
def test_pressure_is_a_problem_unless_work_or_a_cordon_explains_it(fields, causes):
    assert [each.cause for each in problems.find_worker_problems([worker_value(**fields)])] == causes
