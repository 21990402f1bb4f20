"""Test host affinity: only the host that has a session's home can claim it, until that host disappears."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.adapters.redis import keys
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.run import READY_CLASS_ORDER, ReadyClass
from oah.core.model.session import HoldReason, Placement
from oah.core.model.worker import WorkerReport, WorkerState
from oah.ports.broker.protocol import BindRequest, BoundSession, TargetPlacement, UnbindRequest
from oah.services.dispatch.host_affinity import HostAffinity
from tests.support.broker_driver import BACKGROUND, INTERACTIVE, LANE, LEASE, ORDER, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)
WAIT = timedelta(seconds=30)
THERE = LANE.with_host("beef")
THERE_TOO = (*ORDER, *((THERE, ready_class) for ready_class in READY_CLASS_ORDER))


def bind(desk: BrokerDriver, token: str, cls: ReadyClass = INTERACTIVE) -> Placement | None:
    [freed] = desk.broker.bind(desk.epoch, [BindRequest(S, token, cls, "beef", WAIT)])  # type: ignore[arg-type]
    return freed.place


def claimed(desk: BrokerDriver, worker: WorkerId, order: Any = ORDER) -> list[str]:
    return [each.session_id for each in desk.claim(worker, want=9, order=order).sessions]


def serve(desk: BrokerDriver, *, ago: float = 0.0) -> None:
    report = WorkerReport(
        id=W2, name="two", host="h", pid=1, pool="pool", profiles=("shell",), state=WorkerState.IDLE, slots=1, busy=0,
        parked=0, cordoned=False, draining=False, version="0", started_at=datetime.now(UTC),
    )  # fmt: skip
    desk.broker.heartbeat(report, ttl=timedelta(seconds=60), serves=[THERE])
    if ago:
        score = desk.client.zscore(keys.SERVED.build(), str(THERE))
        desk.client.zadd(keys.SERVED.build(), {str(THERE): score - ago * 1000})


def test_only_workers_of_its_host_find_a_bound_session(desk: BrokerDriver) -> None:
    token = desk.take()
    assert bind(desk, token) is Placement.READY
    desk.audit()
    assert claimed(desk, W1) == []
    desk.hear("other")
    assert claimed(desk, W1) == ["other"]
    assert claimed(desk, W2, THERE_TOO) == [S]
    desk.audit()
    assert desk.broker.tick(desk.epoch, limit=9).bound == ()


def test_a_bound_session_keeps_its_place_and_wakes_its_host(desk: BrokerDriver) -> None:
    token = desk.take()
    score = desk.client.hget("oah:{0}:session:s", "score")
    assert bind(desk, token, BACKGROUND) is Placement.READY
    assert desk.client.hget("oah:{0}:session:s", "score") == score
    assert desk.client.llen(keys.WAKE.build(str(THERE))) == 1
    desk.hear(cls=INTERACTIVE)
    assert desk.view().ready_class is INTERACTIVE, "a better run raises it where it is"
    desk.audit()


def test_binding_needs_the_token_and_can_be_repeated(desk: BrokerDriver) -> None:
    token = desk.take()
    assert bind(desk, "f" * 32) is None
    assert bind(desk, token) is Placement.READY
    assert bind(desk, token) is Placement.READY, "the first answer was lost"
    assert claimed(desk, W1) == []


@pytest.mark.parametrize("how", ["hold", "cancel", "free", "release", "recover"])
def test_state_change_clears_binding(desk: BrokerDriver, how: str) -> None:
    bind(desk, desk.take())
    if how in ("free", "release", "recover"):
        [taken] = desk.claim(W2, order=THERE_TOO).sessions
    match how:
        case "hold":
            desk.hold(S, HoldReason.PAUSED)
        case "cancel":
            desk.cancel()
        case "free":
            desk.free(S, taken.token, TargetPlacement.IDLE)
        case "release":
            desk.release(S, taken.token)
        case "recover":
            desk.recover(S, taken.token, TargetPlacement.READY, ready_class=INTERACTIVE)
    desk.audit()
    if how in ("release", "recover"):
        assert claimed(desk, W1) == [S], "whoever takes it next finds out anew"


def test_tick_lists_due_bindings_and_repairs_index(desk: BrokerDriver) -> None:
    bind(desk, desk.take())
    assert desk.broker.tick(desk.epoch, limit=9).bound == ()
    desk.pass_time(31)
    assert desk.broker.tick(desk.epoch, limit=9).bound == (BoundSession(S, THERE),)
    assert desk.broker.unbind(desk.epoch, [UnbindRequest(S, WAIT)]) == [Placement.READY]
    assert desk.broker.tick(desk.epoch, limit=9).bound == ()
    desk.client.delete(keys.AFFINITY.build())
    assert desk.broker.tick(desk.epoch, limit=9).bound == (BoundSession(S, THERE),)
    assert desk.broker.unbind(desk.epoch, [UnbindRequest(S)]) == [Placement.READY]
    assert claimed(desk, W1) == [S]
    assert desk.broker.unbind(desk.epoch, [UnbindRequest(S), UnbindRequest(SessionId("nobody"))]) == [
        Placement.LEASED,
        Placement.IDLE,
    ]


def test_unbind_leaves_no_host_keys(desk: BrokerDriver) -> None:
    for _ in range(3):
        bind(desk, desk.take())
        desk.broker.unbind(desk.epoch, [UnbindRequest(S)])
        assert claimed(desk, W1) == [S]
        desk.free(S, desk.view().token or "", TargetPlacement.IDLE)
    desk.broker.tick(desk.epoch, limit=9)
    assert [key for key in desk.client.keys("*") if b"beef" in key] == []
    assert [f for key in (b"oah:{0}:ws:ws", b"oah:{0}:rings") for f in desk.client.hkeys(key) if b"beef" in f] == []


# Host affinity service


class FakeHomeStore:
    """Store stub that records unbound homes."""

    def __init__(self) -> None:
        self.unbound: list[tuple[SessionId, str]] = []

    def unbind_homes(self, sessions: Sequence[tuple[SessionId, str]]) -> int:
        self.unbound += sessions
        return len(sessions)


def service(desk: BrokerDriver) -> tuple[HostAffinity, FakeHomeStore]:
    homes = FakeHomeStore()
    return HostAffinity(homes, desk.broker, WAIT), homes  # type: ignore[arg-type]


def test_binding_persists_while_host_is_alive(desk: BrokerDriver) -> None:
    bound, homes = service(desk)
    desk.hear()
    bound.route_to_hosts(desk.epoch, [(desk.claim().sessions[0], THERE)])
    for _ in range(3):
        desk.pass_time(31)
        serve(desk, ago=5)
        assert bound.check_hosts(desk.epoch, desk.broker.tick(desk.epoch, limit=9).bound) == 0
        desk.pass_time(24)
        assert desk.broker.tick(desk.epoch, limit=9).bound == (), "asked again when it may have been gone for long"
    assert (homes.unbound, claimed(desk, W1), claimed(desk, W2, THERE_TOO)) == ([], [], [S])


def test_binding_ends_when_host_disappears(desk: BrokerDriver) -> None:
    bound, homes = service(desk)
    desk.hear()
    serve(desk, ago=5)
    bound.route_to_hosts(desk.epoch, [(desk.claim().sessions[0], THERE)])
    desk.pass_time(31)
    serve(desk, ago=31)
    assert bound.check_hosts(desk.epoch, desk.broker.tick(desk.epoch, limit=9).bound) == 1
    assert (homes.unbound, claimed(desk, W1)) == ([(S, "beef")], [S])


def test_long_absent_host_is_unbound_immediately(desk: BrokerDriver) -> None:
    bound, homes = service(desk)
    desk.hear()
    serve(desk, ago=31)
    bound.route_to_hosts(desk.epoch, [(desk.claim().sessions[0], THERE)])
    assert (homes.unbound, claimed(desk, W1)) == ([(S, "beef")], [S])


def test_unknown_host_gets_one_grace_period(desk: BrokerDriver) -> None:
    """A host is unknown after a Redis flush or after days of absence."""
    bound, homes = service(desk)
    desk.hear()
    bound.route_to_hosts(desk.epoch, [(desk.claim().sessions[0], THERE)])
    assert claimed(desk, W1) == []
    desk.pass_time(31)
    assert bound.check_hosts(desk.epoch, desk.broker.tick(desk.epoch, limit=9).bound) == 1
    assert claimed(desk, W1) == [S]
    assert LEASE < WAIT
