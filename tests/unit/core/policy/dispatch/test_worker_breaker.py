"""Test when a worker's open breaker keeps that worker from its runs."""

from dataclasses import replace

import pytest

from oah.core.model.dispatch.breaker import ANY_SESSION
from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.circuits import covers_session, find_worker_circuit
from oah.core.policy.dispatch.worker_breaker import (
    Comparison,
    choose_restraint,
    find_comparable_start,
    is_workers_fault,
)
from tests.support.samples.breakers import open_worker_breaker, session_value, worker_failure, worker_value
from tests.support.samples.run_values import at

OPEN = policy.begin_trial(open_worker_breaker(), "trial", at(0))
OUTDONE = replace(OPEN, outdone_at=at(1))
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
        (replace(open_worker_breaker(), outdone_at=at(1)), FULL, {}, False, None),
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
    assert ((after.outdone_at, after.plan and after.plan.until) == (at(1), at(1))) is (result == "outdone")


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
        ({"secret_changed_at": at(1)}, 1, None),
        ({"is_peer_working": True}, 1, (True, at(1))),
        ({"is_working": True}, 1, (False, None)),
    ],
)
def test_leader_advances_a_workers_breaker(seen, second, result):
    after = policy.advance(OPEN, policy.Observation(**seen), at(second), lambda: "next")
    assert (after and (after.is_open, after.outdone_at)) == result
