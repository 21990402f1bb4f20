"""Test when a worker's open breaker keeps that worker from its runs."""

from dataclasses import replace

import pytest

from oah.core.model.dispatch.breaker import ANY_SESSION, Host, PeerSuccess
from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.circuits import covers_session, find_worker_circuit, shares_fault
from oah.core.policy.dispatch.worker_breaker import (
    Comparison,
    choose_restraint,
    find_comparable_start,
    is_workers_fault,
)
from tests.support.samples.breakers import (
    LANE,
    failure_of,
    list_dependencies,
    open_worker_breaker,
    session_value,
    worker_failure,
    worker_value,
)
from tests.support.samples.run_values import at

OPEN = policy.begin_trial(open_worker_breaker(), "trial", at(0))
OUTDONE = replace(OPEN, outdone=PeerSuccess(at(1)))
CLONE = replace(OPEN, code="repository_failed")
PROVIDER = replace(OPEN, circuit=failure_of(session_value(), at(0)).circuit, avoided_host=Host("w.1", LANE))
COUNTING = policy.add_failure(None, worker_failure("a", at(0)), at(0))
FULL = {"busy": 4}
TRYING = {"trying": {"peer.1"}}
IDLE = {"has_waiting_run": False}
FREE = "not held back"


@pytest.mark.parametrize(
    ("breaker", "peer", "seen", "is_urgent", "trial"),
    [
        (OPEN, {}, {}, False, None),
        (OPEN, {}, {}, True, None),
        (OPEN, {"busy": 3}, {}, False, None),
        (OPEN, {"busy": 3, "reserved": 1}, {}, False, FREE),
        (OPEN, {"busy": 3, "weights": {"coder": 2}}, {}, False, FREE),
        (OPEN, FULL, {}, False, FREE),
        (OPEN, FULL, TRYING, False, "trial"),
        (OPEN, FULL, TRYING, True, FREE),
        (OPEN, {"cordoned": True}, {}, False, FREE),
        (OPEN, {}, {"failing": {"w.1", "peer.1"}}, False, FREE),
        (OUTDONE, {}, {}, False, "trial"),
        (OUTDONE, FULL, {}, False, "trial"),
        (OUTDONE, FULL, {}, True, FREE),
        (OUTDONE, {}, {"failing": {"w.1", "peer.1"}}, False, FREE),
        (OUTDONE, {}, IDLE | {"now": at(1)}, False, None),
        (OUTDONE, {}, IDLE, False, ANY_SESSION),
        (OUTDONE, {}, IDLE | {"trying": {"w.1"}}, False, None),
        (replace(open_worker_breaker(), outdone=OUTDONE.outdone), FULL, {}, False, None),
        (CLONE, FULL, {}, False, "trial"),
        (CLONE, FULL, {}, True, FREE),
        (CLONE, FULL, {"failing": {"w.1", "peer.1"}}, False, FREE),
        (PROVIDER, {}, {"failing": set()}, False, None),
        (PROVIDER, FULL, TRYING, False, FREE),
        (PROVIDER, {}, {"failing": {"peer.1"}}, False, FREE),
    ],
)
def test_worker_is_held_back_for_a_peer_that_has_room_or_has_done_better(breaker, peer, seen, is_urgent, trial):
    comparison = Comparison(**{"now": at(2), "failing": {"w.1"}, "has_waiting_run": True} | seen)
    restraint = choose_restraint(breaker, comparison, [worker_value("w"), worker_value(**peer)], is_urgent=is_urgent)
    assert (restraint.trial if restraint else FREE) == trial
    assert restraint is None or (restraint.peers, restraint.has_room) == ([worker_value(**peer)], peer != FULL)


@pytest.mark.parametrize(
    ("worker", "session", "started", "result"),
    [
        ("w.1", {}, 0, "closed"),
        ("w.1", {}, -1, "unchanged"),
        ("peer.1", {}, 0, "outdone"),
        ("peer.1", {}, -1, "unchanged"),
        ("peer.1", {"lane": Lane("gpu", "coder")}, 0, "unchanged"),
    ],
)
def test_success_closes_the_workers_own_breaker_and_outdoes_a_peers(worker, session, started, result):
    after = policy.add_success(OPEN, [find_worker_circuit(session_value(**session), worker)], at(started), at(1))
    assert (after.is_open, after == OPEN) == (result != "closed", result == "unchanged")
    assert ((after.outdone, after.plan and after.plan.until) == (OUTDONE.outdone, at(1))) is (result == "outdone")


@pytest.mark.parametrize(
    ("breaker", "started", "is_blamed"), [(OPEN, 2, False), (OUTDONE, 1, False), (OUTDONE, 2, True)]
)
def test_worker_is_blamed_only_if_it_fails_after_a_success_elsewhere(breaker, started, is_blamed):
    assert is_workers_fault(policy.add_failure(breaker, worker_failure("x", at(started)), at(3))) is is_blamed


@pytest.mark.parametrize(("code", "start"), [("agent_not_ready", -60), ("provider_unavailable", 0)])
def test_peers_earlier_run_says_nothing_about_a_dependency(code, start):
    assert find_comparable_start(replace(OPEN, code=code)) == at(start)


def test_peers_success_changes_only_an_open_breaker_and_only_once():
    peer = [find_worker_circuit(session_value(), "peer.1")]
    assert [policy.add_success(each, peer, at(5), at(6)) for each in (COUNTING, OUTDONE)] == [COUNTING, OUTDONE]


@pytest.mark.parametrize(("second", "is_kept"), [(899, True), (900, False)])
def test_backlog_does_not_keep_a_workers_failure(second, is_kept):
    assert bool(policy.advance(COUNTING, policy.Observation(held_runs=9), at(second), lambda: None)) is is_kept


def test_workers_circuit_belongs_to_one_workspace_and_profile():
    circuit = find_worker_circuit(session_value(workspace_id="shop"), "w.1")
    assert (circuit.kind, circuit.workspace_id, circuit.subject) == ("worker", "shop", "coder")


def test_workers_breaker_holds_no_session():
    assert not covers_session(OPEN, session_value())


@pytest.mark.parametrize(
    ("seen", "second", "result"),
    [
        ({}, 903, (True, None)),
        ({}, 904, None),
        ({"peer_traits": frozenset()}, 1, (True, OUTDONE.outdone)),
        ({"is_working": True}, 1, (False, None)),
    ],
)
def test_leader_advances_a_workers_breaker(seen, second, result):
    after = policy.advance(OPEN, policy.Observation(**seen), at(second), lambda: "next")
    assert (after and (after.is_open, after.outdone)) == result


def test_refusal_that_an_earlier_release_counted_against_a_worker_is_dropped():
    assert policy.advance(replace(OPEN, code="provider_rate_limit"), policy.Observation(), at(1), lambda: None) is None


def fail_with(*sessions, breaker=None, second=0):
    """Let the worker fail with the last dependency of each session."""
    for fields in sessions:
        failure = worker_failure("s", at(second), has_dependency=True, **fields)
        breaker = policy.add_failure(breaker, failure, at(second))
    return breaker


def succeed(breaker, worker, fields):
    session = session_value(**fields)
    return policy.add_success(breaker, [find_worker_circuit(session, worker, list_dependencies(session))], at(1), at(1))


def clone(path, host="git.example"):
    return {"options": {"repository": {"url": f"https://{host}/{path}", "secret": "git"}}}


USUAL = {}
OTHER_KEY = {"env": {"KEY": {"secret": "other"}}}
OTHER_MODEL = {"options": {"model": "other"}}


@pytest.mark.parametrize(
    ("failed", "session", "is_covered", "is_outdone"),
    [
        ([USUAL], USUAL, True, True),
        ([USUAL], clone("a"), True, True),
        ([USUAL], OTHER_KEY, False, False),
        ([USUAL], OTHER_MODEL, False, False),
        ([USUAL, OTHER_MODEL], {"options": {"model": "third"}}, True, False),
        ([USUAL, OTHER_MODEL], OTHER_KEY, False, False),
        ([USUAL, OTHER_KEY], USUAL, True, True),
        ([clone("a")], clone("a") | OTHER_KEY, True, True),
        ([clone("a")], clone("b"), False, False),
        ([clone("a"), clone("b")], clone("c"), True, False),
        ([clone("a"), clone("b")], clone("a", "other.example"), False, False),
        ([clone("a"), clone("a", "other.example")], USUAL, False, False),
        ([clone("a"), USUAL], OTHER_KEY, True, False),
    ],
)
def test_workers_breaker_concerns_only_the_dependencies_that_have_failed(failed, session, is_covered, is_outdone):
    breaker = fail_with(*failed * 3)
    assert shares_fault(breaker, session_value(**session)) is is_covered
    assert succeed(breaker, "w.1", session).is_open is not is_covered
    assert (succeed(breaker, "peer.1", session).outdone is not None) is is_outdone


def test_worker_is_blamed_only_for_a_dependency_with_which_a_peer_has_succeeded():
    outdone = succeed(fail_with(USUAL, OTHER_KEY, OTHER_KEY), "peer.1", USUAL)
    assert not is_workers_fault(fail_with(OTHER_KEY, breaker=outdone, second=2))
    assert is_workers_fault(fail_with(USUAL, breaker=outdone, second=2))
    both = succeed(outdone, "peer.1", OTHER_KEY)
    assert all(is_workers_fault(fail_with(each, breaker=both, second=2)) for each in (USUAL, OTHER_KEY))
