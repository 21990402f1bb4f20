"""Test host affinity: only the host that has a session's home can claim it, until that host disappears."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.adapters.redis import keys
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.run import READY_CLASS_ORDER, ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.ports.broker.protocol import BindRequest, BoundSession, TargetPlacement, UnbindRequest
from oah.ports.store.types import SessionOnOtherHost
from oah.services.dispatch.host_affinity import HostAffinity
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, LEASE, ORDER, W1, W2, BrokerDriver, S

SECOND = timedelta(seconds=1)
WAIT = timedelta(seconds=30)
THERE = LANE.with_host("beef")
THERE_TOO = (*ORDER, *((THERE, ready_class) for ready_class in READY_CLASS_ORDER))


def bind(broker_driver: BrokerDriver, token: str | None, cls: ReadyClass = INTERACTIVE) -> Placement | None:
    [freed] = broker_driver.broker.bind(broker_driver.epoch, [BindRequest(S, token, cls, "beef", WAIT)])  # type: ignore[arg-type]
    return freed.place


def claimed(broker_driver: BrokerDriver, worker: WorkerId, order: Any = ORDER) -> list[str]:
    return [each.session_id for each in broker_driver.claim(worker, want=9, order=order).sessions]


def serve(broker_driver: BrokerDriver, *, ago: float = 0.0) -> None:
    report = WorkerReport(
        id=W2, name="two", host="h", pid=1, pool="pool", profiles=("shell",), state=WorkerState.IDLE, slots=1, busy=0,
        parked=0, cordoned=False, draining=False, version="0", started_at=datetime.now(UTC),
    )  # fmt: skip
    broker_driver.broker.heartbeat(report, ttl=timedelta(seconds=60), serves=[THERE])
    if ago:
        score = broker_driver.client.zscore(keys.SERVED.build(), str(THERE))
        broker_driver.client.zadd(keys.SERVED.build(), {str(THERE): score - ago * 1000})


def test_only_workers_of_its_host_find_a_bound_session(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    assert bind(broker_driver, token) is Placement.READY
    broker_driver.audit()
    assert claimed(broker_driver, W1) == []
    broker_driver.enqueue_run("other")
    assert claimed(broker_driver, W1) == ["other"]
    assert claimed(broker_driver, W2, THERE_TOO) == [S]
    broker_driver.audit()
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == ()


def test_ready_session_is_bound_without_a_token_and_keeps_its_class(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run(S)
    assert [bind(broker_driver, None, BACKGROUND) for _ in range(2)] == [Placement.READY] * 2
    broker_driver.audit()
    assert claimed(broker_driver, W1) == []
    assert claimed(broker_driver, W2, [(THERE, INTERACTIVE)]) == [S]


def test_bind_without_a_token_leaves_idle_and_leased_sessions_alone(broker_driver: BrokerDriver) -> None:
    assert bind(broker_driver, None) is Placement.IDLE
    broker_driver.take()
    assert bind(broker_driver, None) is None
    assert claimed(broker_driver, W2, THERE_TOO) == []
    broker_driver.audit()


def test_a_bound_session_keeps_its_place_and_wakes_its_host(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    score = broker_driver.client.hget("oah:{0}:session:s", "score")
    assert bind(broker_driver, token, BACKGROUND) is Placement.READY
    assert broker_driver.client.hget("oah:{0}:session:s", "score") == score
    assert broker_driver.client.llen(keys.WAKE.build(str(THERE))) == 1
    broker_driver.enqueue_run(cls=INTERACTIVE)
    assert broker_driver.view().ready_class is INTERACTIVE
    broker_driver.audit()


def test_binding_needs_the_token_and_can_be_repeated(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    assert bind(broker_driver, "f" * 32) is None
    assert bind(broker_driver, token) is Placement.READY
    assert bind(broker_driver, token) is Placement.READY, "a repeated call returns the lost response"
    assert claimed(broker_driver, W1) == []


@pytest.mark.parametrize("how", ["hold", "cancel", "free", "release", "recover"])
def test_state_change_clears_binding(broker_driver: BrokerDriver, how: str) -> None:
    bind(broker_driver, broker_driver.take())
    if how in ("free", "release", "recover"):
        [taken] = broker_driver.claim(W2, order=THERE_TOO).sessions
    match how:
        case "hold":
            broker_driver.hold(S, HoldReason.PAUSED)
        case "cancel":
            broker_driver.cancel()
        case "free":
            broker_driver.free(S, taken.token, TargetPlacement.IDLE)
        case "release":
            broker_driver.release(S, taken.token)
        case "recover":
            broker_driver.recover(S, taken.token, TargetPlacement.READY, ready_class=INTERACTIVE)
    broker_driver.audit()
    if how in ("release", "recover"):
        assert claimed(broker_driver, W1) == [S]


def test_tick_lists_due_bindings_and_repairs_index(broker_driver: BrokerDriver) -> None:
    bind(broker_driver, broker_driver.take())
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == ()
    broker_driver.pass_time(31)
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == (BoundSession(S, THERE),)
    assert broker_driver.broker.unbind(broker_driver.epoch, [UnbindRequest(S, WAIT)]) == [Placement.READY]
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == ()
    broker_driver.client.delete(keys.AFFINITY.build())
    assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == (BoundSession(S, THERE),)
    assert broker_driver.broker.unbind(broker_driver.epoch, [UnbindRequest(S)]) == [Placement.READY]
    assert claimed(broker_driver, W1) == [S]
    assert broker_driver.broker.unbind(broker_driver.epoch, [UnbindRequest(S), UnbindRequest(SessionId("nobody"))]) == [
        Placement.LEASED,
        Placement.IDLE,
    ]


def test_unbind_leaves_no_host_keys(broker_driver: BrokerDriver) -> None:
    for _ in range(3):
        bind(broker_driver, broker_driver.take())
        broker_driver.broker.unbind(broker_driver.epoch, [UnbindRequest(S)])
        assert claimed(broker_driver, W1) == [S]
        broker_driver.free(S, broker_driver.view().token or "", TargetPlacement.IDLE)
    broker_driver.broker.tick(broker_driver.epoch, limit=9)
    assert [key for key in broker_driver.client.keys("*") if b"beef" in key] == []
    assert [
        f for key in (b"oah:{0}:ws:ws", b"oah:{0}:rings") for f in broker_driver.client.hkeys(key) if b"beef" in f
    ] == []


# Host affinity service


class FakeHomeStore:
    """Store stub that records unbound homes."""

    def __init__(self) -> None:
        self.unbound: list[tuple[SessionId, str]] = []

    def unbind_homes(self, sessions: Sequence[tuple[SessionId, str]]) -> int:
        self.unbound += sessions
        return len(sessions)

    def end_preferences(self, sessions: Sequence[SessionId]) -> set[SessionId]:
        return set()


def service(broker_driver: BrokerDriver) -> tuple[HostAffinity, FakeHomeStore]:
    homes = FakeHomeStore()
    return HostAffinity(homes, broker_driver.broker, WAIT), homes  # type: ignore[arg-type]


def test_binding_persists_while_host_is_alive(broker_driver: BrokerDriver) -> None:
    bound, homes = service(broker_driver)
    broker_driver.enqueue_run()
    bound.route_to_hosts(broker_driver.epoch, [(broker_driver.claim().sessions[0], SessionOnOtherHost(S, THERE))])
    for _ in range(3):
        broker_driver.pass_time(31)
        serve(broker_driver, ago=5)
        assert (
            bound.check_hosts(broker_driver.epoch, broker_driver.broker.tick(broker_driver.epoch, limit=9).bound) == 0
        )
        broker_driver.pass_time(24)
        assert broker_driver.broker.tick(broker_driver.epoch, limit=9).bound == ()
    assert (homes.unbound, claimed(broker_driver, W1), claimed(broker_driver, W2, THERE_TOO)) == ([], [], [S])


def test_binding_ends_when_host_disappears(broker_driver: BrokerDriver) -> None:
    bound, homes = service(broker_driver)
    broker_driver.enqueue_run()
    serve(broker_driver, ago=5)
    bound.route_to_hosts(broker_driver.epoch, [(broker_driver.claim().sessions[0], SessionOnOtherHost(S, THERE))])
    broker_driver.pass_time(31)
    serve(broker_driver, ago=31)
    assert bound.check_hosts(broker_driver.epoch, broker_driver.broker.tick(broker_driver.epoch, limit=9).bound) == 1
    assert (homes.unbound, claimed(broker_driver, W1)) == ([(S, "beef")], [S])


def test_long_absent_host_is_unbound_immediately(broker_driver: BrokerDriver) -> None:
    bound, homes = service(broker_driver)
    broker_driver.enqueue_run()
    serve(broker_driver, ago=31)
    bound.route_to_hosts(broker_driver.epoch, [(broker_driver.claim().sessions[0], SessionOnOtherHost(S, THERE))])
    assert (homes.unbound, claimed(broker_driver, W1)) == ([(S, "beef")], [S])


def test_unknown_host_gets_one_grace_period(broker_driver: BrokerDriver) -> None:
    """A host is unknown after a Redis flush or after days of absence."""
    bound, homes = service(broker_driver)
    broker_driver.enqueue_run()
    bound.route_to_hosts(broker_driver.epoch, [(broker_driver.claim().sessions[0], SessionOnOtherHost(S, THERE))])
    assert claimed(broker_driver, W1) == []
    broker_driver.pass_time(31)
    assert bound.check_hosts(broker_driver.epoch, broker_driver.broker.tick(broker_driver.epoch, limit=9).bound) == 1
    assert claimed(broker_driver, W1) == [S]
    assert LEASE < WAIT
