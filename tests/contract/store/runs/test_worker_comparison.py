"""Test which runs the store compares with a worker's streak of failures."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import RunStatus
from oah.core.policy.dispatch.avoidance import PeerResults, Streak
from tests.support.harnesses.store_driver import LANE

HOUR = timedelta(hours=1)


def streak_around(run):
    """Return another worker's streak, which began shortly before the run."""
    since = run.created_at - HOUR / 2
    return Streak(
        worker_id="w.1",
        workspace_id="default",
        lane=LANE,
        code="agent_failed",
        circuit_id=None,
        since=since,
        failures=3,
    )


@pytest.mark.parametrize(
    ("status", "before_streak", "expected"),
    [
        (RunStatus.COMPLETED, [], PeerResults(completed=1)),
        (RunStatus.COMPLETED, ["started_at"], None),
        (RunStatus.FAILED, ["started_at"], PeerResults(failed=1)),
        (RunStatus.FAILED, ["started_at", "ended_at"], None),
    ],
)
def test_success_must_begin_and_failure_must_end_during_the_streak(
    store, store_driver, status, before_streak, expected
):
    streak = streak_around(store_driver.submit())
    store_driver.settle(store_driver.start(worker="peer.1"), status)
    amount = HOUR // timedelta(microseconds=1) if store_driver.url.startswith("sqlite") else HOUR
    for column in before_streak:
        store_driver.behind.query(f"UPDATE runs SET {column} = {column} - ?", amount)
    assert store.breakers.compare_workers(streak).peers.get("peer.1") == expected


def test_failure_counts_only_for_the_same_work_and_error(store, store_driver):
    streak = streak_around(store_driver.submit())
    store_driver.settle(store_driver.start(worker="peer.1"), RunStatus.FAILED)
    assert store.breakers.compare_workers(streak).peers == {"peer.1": PeerResults(failed=1)}
    for unrelated in (
        replace(streak, workspace_id="other"),
        replace(streak, lane=Lane("other", LANE.profile)),
        replace(streak, lane=Lane(LANE.pool, "other")),
        replace(streak, code="provider_unavailable"),
    ):
        assert store.breakers.compare_workers(unrelated).peers == {}, unrelated


def test_start_timeout_makes_a_run_urgent_only_until_its_first_start(store, store_driver):
    streak = streak_around(store_driver.submit(start_timeout=HOUR))
    assert store.breakers.compare_workers(streak).has_limited_run
    store_driver.start()
    store_driver.recover(store_driver.owner())
    seen = store.breakers.compare_workers(streak)
    assert (seen.has_waiting_run, seen.has_limited_run, seen.has_lone_run) == (True, False, False)


def test_waiting_child_is_urgent(store, store_driver):
    parent = store_driver.submit()
    store_driver.start()
    store_driver.submit(store_driver.session("child"), parent_run_id=parent.id)
    assert store.breakers.compare_workers(streak_around(parent)).has_limited_run
