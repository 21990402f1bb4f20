"""Test fencing and limits for child runs and sessions created by agents."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.runs.children import ChildBounds
from oah.errors import Conflict, RequestError
from oah.ports.store.protocol import AcceptedRun, RunFence, RunFilter
from oah.ports.store.sessions.children import ParentAttempt
from tests.support.harnesses.store_driver import LANE, StoreDriver, fence_of

P = RunId("parent")


@pytest.fixture
def fence(store_driver: StoreDriver) -> RunFence:
    """Start a parent run and return its fence."""
    store_driver.submit("s1", P)
    return fence_of(store_driver.start())


def parent(fence: RunFence, **bounds: int) -> ParentAttempt:
    return ParentAttempt(fence.session_id, fence.run_id, fence.attempt, fence.token, ChildBounds(**bounds))


def session(name: str, run: RunId = P, lane: Lane = LANE) -> Session:
    at = datetime.now(UTC)
    return Session(SessionId(name), DEFAULT_WORKSPACE, lane, SessionState.OPEN, at, parent_run_id=run)


def send(store_driver: StoreDriver, by: ParentAttempt, *names: str, **more: str) -> list[AcceptedRun | RequestError]:
    """Submit each child to a new session."""
    for name in names:
        store_driver.store.child_runs.open_child_session(session(f"s-{name}"), replace(by, bounds=ChildBounds()))
    return store_driver.send(
        *(store_driver.new(f"s-{name}", name, parent_run_id=by.run_id, parent=by, **more) for name in names)
    )


def codes(answers: list[AcceptedRun | RequestError]) -> list[str]:
    return ["ok" if isinstance(answer, AcceptedRun) else answer.code for answer in answers]


def test_child_limits_apply_per_batch_item(store_driver: StoreDriver, fence: RunFence) -> None:
    by = parent(fence, live=2, in_all=3)
    assert codes(send(store_driver, by, "a", "b", "c")) == ["ok", "ok", "too_many_live_children"]
    store_driver.settle(store_driver.start("s-a", worker="w.2"))
    assert codes(send(store_driver, by, "d", "e")) == ["ok", "too_many_children"]
    found = store_driver.store.runs.list_runs(RunFilter(parent_run_id=P)).items
    assert sorted(run.id for run in found) == ["a", "b", "d"]
    assert all(run.parent_run_id == P for run in found)
    store_driver.audit()


def test_concurrent_submits_respect_child_limit(store_driver: StoreDriver, fence: RunFence) -> None:
    """The submits use separate transactions and sessions and share only the parent."""
    names = [f"c{number}" for number in range(8)]
    for name in names:
        store_driver.store.child_runs.open_child_session(session(f"s-{name}"), parent(fence))
    by = parent(fence, live=3)
    runs = [store_driver.new(f"s-{name}", name, parent_run_id=P, parent=by) for name in names]
    with ThreadPoolExecutor(8) as pool:
        answers = [answer for [answer] in pool.map(lambda run: store_driver.send(run), runs)]
    assert codes(answers).count("ok") == 3
    store_driver.audit()


def test_tree_depth_is_limited(store_driver: StoreDriver, fence: RunFence) -> None:
    by = parent(fence, depth=2)
    assert codes(send(store_driver, by, "a")) == ["ok"]
    below = parent(fence_of(store_driver.start("s-a", worker="w.2")), depth=2)
    store_driver.store.child_runs.open_child_session(session("s-b", RunId("a")), below)
    assert codes(store_driver.send(store_driver.new("s-b", "b", parent_run_id=RunId("a"), parent=below))) == ["ok"]
    lowest = parent(fence_of(store_driver.start("s-b", worker="w.3")), depth=2)
    store_driver.store.child_runs.open_child_session(session("s-c", RunId("b")), lowest)
    assert codes(store_driver.send(store_driver.new("s-c", "c", parent_run_id=RunId("b"), parent=lowest))) == [
        "tree_too_deep"
    ]


def test_parentless_run_inherits_session_depth(store_driver: StoreDriver, fence: RunFence) -> None:
    """Otherwise a parentless run in a child session could bypass the depth limit."""
    store_driver.store.child_runs.open_child_session(session("s-a"), parent(fence))
    store_driver.submit("s-a", "woken")
    below = parent(fence_of(store_driver.start("s-a", worker="w.2")), depth=1)
    store_driver.store.child_runs.open_child_session(session("s-b", RunId("woken")), below)
    new = store_driver.new("s-b", "b", parent_run_id=RunId("woken"), parent=below)
    assert codes(store_driver.send(new)) == ["tree_too_deep"]
    assert codes(store_driver.send(replace(new, parent=replace(below, bounds=ChildBounds(depth=2))))) == ["ok"]


@pytest.mark.parametrize("how", ["settled", "released", "again"])
def test_ended_attempt_cannot_create_children(store_driver: StoreDriver, fence: RunFence, how: str) -> None:
    by = parent(fence)
    assert codes(send(store_driver, by, "a")) == ["ok"]
    if how == "settled":
        store_driver.settle(fence)
    else:
        store_driver.store.attempts.release([fence])
    later = parent(fence_of(store_driver.start("s1"))) if how == "again" else None
    for name in ("s-a", "s-new"):
        with pytest.raises(Conflict) as caught:
            store_driver.store.child_runs.open_child_session(session(name), by)
        assert caught.value.code == "attempt_over"
    refused, other = store_driver.send(
        store_driver.new("s-a", "b", parent_run_id=P, parent=by), store_driver.new("s-a", "c")
    )
    assert codes([refused, other]) == ["attempt_over", "ok"], "other submits in the batch are accepted"
    if later is not None:
        store_driver.store.child_runs.open_child_session(session("s-a"), later)
        assert codes(store_driver.send(store_driver.new("s-a", "d", parent_run_id=P, parent=later))) == ["ok"]
    store_driver.audit()


def test_stopping_run_cannot_create_children(store_driver: StoreDriver, fence: RunFence) -> None:
    store_driver.store.child_runs.open_child_session(session("s-a"), parent(fence))
    store_driver.store.runs.cancel(P, None, by="somebody")
    assert codes(store_driver.send(store_driver.new("s-a", "a", parent_run_id=P, parent=parent(fence)))) == [
        "run_stopping"
    ]
    with pytest.raises(Conflict) as caught:
        store_driver.store.child_runs.open_child_session(session("s-b"), parent(fence))
    assert caught.value.code == "run_stopping"


def test_replay_does_not_count_toward_limit(store_driver: StoreDriver, fence: RunFence) -> None:
    by = parent(fence, live=1)
    same = {"idempotency_key": "k", "request_hash": "h"}
    assert codes(send(store_driver, by, "a", **same)) == ["ok"]
    store_driver.store.attempts.release([fence])
    later = parent(fence_of(store_driver.start("s1")), live=1)
    [again] = store_driver.send(store_driver.new("s-a", "b", parent_run_id=P, parent=later, **same))
    assert isinstance(again, AcceptedRun) and again.replayed and again.run.id == "a"
    assert codes(store_driver.send(store_driver.new("s-a", "b", parent_run_id=P, parent=later))) == [
        "too_many_live_children"
    ]


def test_open_child_session_is_idempotent(store_driver: StoreDriver, fence: RunFence) -> None:
    by = parent(fence, in_all=2)
    made, before = store_driver.store.child_runs.open_child_session(session("s-a"), by)
    assert (made.parent_run_id, before) == (P, False)
    assert store_driver.store.child_runs.open_child_session(session("s-a"), by) == (made, True)
    assert store_driver.store.sessions.get_session(SessionId("s-a"), None) == made
    store_driver.store.child_runs.open_child_session(session("s-b"), by)
    with pytest.raises(Conflict) as caught:
        store_driver.store.child_runs.open_child_session(session("s-c"), by)
    assert caught.value.code == "too_many_children"
    assert store_driver.store.child_runs.open_child_session(session("s-a"), by)[1]
    for other in (session("s-a", lane=Lane("default", "python")), session("s1")):
        with pytest.raises(Conflict) as caught:
            store_driver.store.child_runs.open_child_session(other, by)
        assert caught.value.code == "idempotency_conflict"
