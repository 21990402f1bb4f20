"""Tests for selecting workers to remove when scaling down."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.fleet.worker import WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import WorkerId
from oah.core.model.scaling.scale_down import PendingRemoval
from oah.core.policy.scaling.scale_down import (
    Member,
    ScaleDownRules,
    can_remove,
    count_kept,
    list_spent,
    rank_for_removal,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)
RULES = ScaleDownRules(missing=timedelta(seconds=60), patience=timedelta(seconds=30))
LONG = timedelta(hours=1)


def report(name: str, *, busy: int = 0, parked: int = 0, age: int = 0, **more: Any) -> WorkerReport:
    values: dict[str, Any] = {"cordoned": False, "draining": False, **more}
    return WorkerReport(
        id=WorkerId(f"{name}.1"), name=name, host="h", pid=1, pool="p", profiles=("shell",),
        state=WorkerState.BUSY if busy else WorkerState.IDLE, slots=4, busy=busy, parked=parked, version="1",
        started_at=NOW - timedelta(seconds=age), **values,
    )  # fmt: skip


def member(name: str, **more: Any) -> Member:
    return Member(name=name, report=report(name, **more))


def going(name: str, *, chosen: timedelta = timedelta(0), removing: bool = False, **more: Any) -> Member:
    return Member(name=name, report=report(name, **more), removal=PendingRemoval(NOW, removing=removing), chosen=chosen)


def test_fewest_busy_then_fewest_parked_then_youngest() -> None:
    members = [
        member("busy2", busy=2),
        member("busy1", busy=1),
        member("warm", parked=3),
        member("old", age=100),
        member("young", age=1),
    ]
    assert rank_for_removal(members, RULES) == ["young", "old", "warm", "busy1", "busy2"]


def test_unusable_workers_are_removed_first() -> None:
    members = [
        member("busy", busy=1),
        member("idle"),
        member("out", busy=4, cordoned=True),
        going("leaves", busy=1),
        going("sure", busy=1, removing=True),
        going("stuck", busy=1, chosen=LONG),
        Member(name="sick", silent=LONG),
        Member(name="starting", silent=timedelta(seconds=59)),
    ]
    assert rank_for_removal(members, RULES) == ["sure", "sick", "leaves", "out", "idle", "stuck", "busy"]


def test_empty_draining_worker_is_not_stuck() -> None:
    assert rank_for_removal([member("idle"), going("leaves", chosen=LONG)], RULES) == ["leaves", "idle"]


@pytest.mark.parametrize(
    ("candidate", "owns", "works", "expected"),
    [
        (going("a", cordoned=True), False, False, True),
        (going("a", draining=True, parked=2), True, False, True),
        (going("a", cordoned=True), True, True, False),
        (going("a", cordoned=True, busy=1), True, False, False),
        (going("a"), False, False, False),
        (member("a", cordoned=True), False, False, False),
        (Member(name="a", silent=LONG, removal=PendingRemoval(NOW)), False, False, True),
        (Member(name="a", silent=LONG, removal=PendingRemoval(NOW)), True, False, False),
        (Member(name="a", silent=timedelta(seconds=59), removal=PendingRemoval(NOW)), False, False, False),
    ],
)
def test_only_confirmed_empty_worker_is_removable(candidate: Member, owns: bool, works: bool, expected: bool) -> None:
    assert can_remove(candidate, RULES, owns=owns, has_run=works) is expected


def test_worker_with_a_waiting_run_is_removed_last():
    members = [member("asking", parked=1, waiting=1), member("busy", busy=3), member("shells", parked=2)]
    assert rank_for_removal(members, RULES) == ["shells", "busy", "asking"]


def test_idle_worker_replaces_a_selected_one_that_waits_for_an_answer():
    members = [going("asking", chosen=LONG, waiting=1, cordoned=True), member("idle")]
    assert rank_for_removal(members, RULES) == ["idle", "asking"]


def test_spent_worker_is_left_to_a_scale_down_for_a_while() -> None:
    members = [
        member("fresh", use=WorkerUse.FRESH),
        member("spent", use=WorkerUse.SPENT),
        going("chosen", use=WorkerUse.SPENT),
        going("forgotten", use=WorkerUse.SPENT, chosen=RULES.patience),
    ]
    assert list_spent(members, RULES) == ["spent", "forgotten"]


@pytest.mark.parametrize(("tied", "size"), [("", 0), ("a", 3), ("b", 2), ("bc", 2), ("c", 1)])
def test_pool_shrinks_only_up_to_its_first_tied_worker(tied: str, size: int) -> None:
    assert count_kept([Member(name=name, tied=name in tied) for name in "abc"], "abc") == size


def test_worker_with_the_only_copy_of_some_files_goes_last() -> None:
    members = [replace(member("tied"), tied=True), member("unsaved", use=WorkerUse.UNSAVED), member("busy", busy=4)]
    assert rank_for_removal(members, RULES) == ["busy", "tied", "unsaved"]


def test_worker_is_missing_or_stuck_as_soon_as_its_time_is_up() -> None:
    missing = Member(name="missing", silent=RULES.missing)
    members = [going("stuck", busy=1, chosen=RULES.patience), member("idle"), missing]
    assert rank_for_removal(members, RULES) == ["missing", "idle", "stuck"]
    assert can_remove(replace(missing, removal=PendingRemoval(NOW)), RULES, owns=False, has_run=False)
