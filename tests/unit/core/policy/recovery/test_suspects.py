"""Test which losses make a suspect."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.policy.recovery.suspects import IdleLoss, Loss, LostRun, find_suspects, is_suspect
from tests.support.samples.breakers import worker_value
from tests.support.samples.run_values import at

LEASE = timedelta(seconds=30)


def loss(worker, second, **fields):
    return Loss(worker_id=f"{worker}.1", seen_at=at(second), recovered_at=at(second + 30), **fields)


def lost(name, *losses, **fields):
    return LostRun(id=name, session_id=name, losses=losses, **{"attempts": len(losses)} | fields)


def report(worker, *, seen=10_000, steady_since=0):
    steady_for = None if steady_since is None else timedelta(seconds=seen - steady_since)
    return worker_value(worker, last_seen_at=at(seen), steady_for=steady_for)


def is_blamed(kinds, **fields):
    """Decide about a run whose losses were `alone`, `shared`, `cut` or both of the last two."""
    own, others, workers = [], [], []
    for number, kind in enumerate(kinds.split()):
        own.append(loss(f"w{number}", 100 * number))
        if kind in ("shared", "both"):
            others.append(lost(f"other{number}", loss(f"v{number}", 100 * number)))
        if kind in ("cut", "both"):
            workers.append(report(f"w{number}"))
    return "run" in find_suspects([lost("run", *own, **fields), *others], workers, LEASE)


@pytest.mark.parametrize(
    ("kinds", "with_attempts_left", "on_last_attempt"),
    [
        ("alone", False, True),
        ("shared", False, False),
        ("cut", False, False),
        ("alone alone", True, True),
        ("shared alone", True, True),
        ("alone shared", False, True),
        ("shared shared", False, True),
        ("cut cut", False, True),
        ("shared both", False, False),
        ("both both both", False, False),
        ("alone alone both", True, True),
    ],
)
def test_only_a_loss_that_a_run_could_have_caused_makes_a_suspect(kinds, with_attempts_left, on_last_attempt):
    assert (is_blamed(kinds), is_blamed(kinds, is_on_last_attempt=True)) == (with_attempts_left, on_last_attempt)


def test_run_without_a_readable_history_stays_a_suspect():
    assert is_blamed("", attempts=1)


TWICE = lost("run", loss("first", 0), loss("w", 100))


@pytest.mark.parametrize(
    ("others", "is_shared"),
    [
        ([lost("other", loss("v", 107))], True),
        ([lost("other", loss("v", 93))], True),
        ([lost("other", loss("v", 108))], False),
        ([lost("other", loss("v", 92))], False),
        ([lost("other", loss("w", 101))], False),
        ([lost("other", replace(loss("w", 101), worker_id="w.2"))], False),
        ([lost("harmful", loss("v", 95), loss("w", 100))], False),
        ([lost("harmful", loss("v", 95), loss("w", 107))], False),
        ([lost("moved", loss("w", 50), loss("v", 100))], True),
    ],
)
def test_loss_is_shared_with_another_workers_other_runs_at_the_same_time(others, is_shared):
    assert ("run" not in find_suspects([TWICE, *others], (), LEASE)) is is_shared


@pytest.mark.parametrize(
    ("worker", "reason", "is_cut_off"),
    [
        (report("w", seen=131, steady_since=100), "worker_lost", True),
        (report("w", seen=130), "worker_lost", False),
        (report("w", steady_since=101), "worker_lost", False),
        (report("w", steady_since=None), "worker_lost", False),
        (report("w"), "host_lost", False),
        (report("other"), "worker_lost", False),
    ],
    ids=["back", "not back yet", "frozen", "older release", "lost its PTY host", "dead"],
)
def test_worker_was_cut_off_if_it_ran_all_the_time_and_has_reported_since(worker, reason, is_cut_off):
    run = lost("run", loss("first", 0), loss("w", 100, reason=reason))
    assert (not find_suspects([run], [worker], LEASE)) is is_cut_off


@pytest.mark.parametrize(
    ("fragile", "others", "suspects"),
    [
        ([loss("w", 100)], [], {"fragile", "neighbour"}),
        ([loss("w", 100), loss("v", 200)], [], {"fragile"}),
        ([loss("w", 100)], [lost("other", loss("v", 100))], set()),
    ],
)
def test_lone_loss_of_a_last_attempt_makes_suspects_of_the_neighbours(fragile, others, suspects):
    runs = [lost("fragile", *fragile, is_on_last_attempt=True), lost("neighbour", loss("w", 101)), *others]
    assert find_suspects(runs, (), LEASE) == suspects


@pytest.mark.parametrize(("second", "is_neighbour"), [(107.5, True), (108, False)])
def test_workers_leases_that_expire_within_a_quarter_of_a_lease_are_one_loss(second, is_neighbour):
    runs = [lost("fragile", loss("w", 100), is_on_last_attempt=True), lost("other", loss("w", second))]
    assert ("other" in find_suspects(runs, (), LEASE)) is is_neighbour


@pytest.mark.parametrize(
    ("losses", "record", "expected"),
    [(0, None, False), (1, None, True), (1, {"suspect": True}, True), (2, {"suspect": False}, False)],
)
def test_recovered_run_is_a_suspect_unless_its_record_says_otherwise(losses, record, expected):
    assert is_suspect(losses, record) is expected


@pytest.mark.parametrize(
    ("worker", "second", "is_shared"), [("v.1", 107, True), ("v.1", 93, True), ("v.1", 108, False), ("w.2", 101, False)]
)
def test_loss_is_shared_with_another_idle_worker_at_the_same_time(worker, second, is_shared):
    assert (not find_suspects([TWICE], (), LEASE, [IdleLoss(worker, at(second))])) is is_shared
