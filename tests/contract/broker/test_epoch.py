"""Test epoch fencing and rebuilds, during which claims are refused and the owner in SQL wins."""

from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.dispatch.epoch import SCHEMA, EpochState
from oah.core.model.dispatch.group import group_for_workspace
from oah.core.model.ids import EpochId, RunId, SessionId
from oah.core.model.sessions.session import HoldReason, Placement
from oah.errors import EpochMismatch, Rebuilding
from oah.ports.broker.protocol import Broker, TargetPlacement, WorkspaceLimit
from tests.support.harnesses.broker_driver import W1, W2, WS, BrokerDriver

CALLS = {
    "enqueue": lambda broker_driver: broker_driver.enqueue_run(),
    "enqueue delayed": lambda broker_driver: broker_driver.enqueue_run(due=timedelta(seconds=1)),
    "ensure": lambda broker_driver: broker_driver.ensure(),
    "hold": lambda broker_driver: broker_driver.hold("new", HoldReason.PAUSED),
    "claim": lambda broker_driver: broker_driver.claim(),
    "renew": lambda broker_driver: broker_driver.renew(W1),
    "restore": lambda broker_driver: broker_driver.restore("new", W1, "a" * 32),
    "free": lambda broker_driver: broker_driver.free("leased", broker_driver.token, TargetPlacement.IDLE),
    "release": lambda broker_driver: broker_driver.release("leased", broker_driver.token),
    "expire": lambda broker_driver: broker_driver.broker.expire(broker_driver.epoch, limit=9),
    "recover": lambda broker_driver: broker_driver.recover("leased", broker_driver.token, TargetPlacement.IDLE),
    "cancel": lambda broker_driver: broker_driver.cancel("ready"),
    "undue": lambda broker_driver: broker_driver.broker.remove_due(broker_driver.epoch, [RunId("late")]),
    "tick": lambda broker_driver: broker_driver.broker.tick(broker_driver.epoch, limit=9),
    "popped": lambda broker_driver: broker_driver.broker.pop_run_hints(broker_driver.epoch, [SessionId("ready")]),
    "leases": lambda broker_driver: broker_driver.view(),
    "limits": lambda broker_driver: broker_driver.broker.set_workspace_limits(
        broker_driver.epoch, [WorkspaceLimit(WS, 2, 3)]
    ),
    "drop_active": lambda broker_driver: broker_driver.broker.drop_active(
        broker_driver.epoch, group_for_workspace(WS), [SessionId("ready")]
    ),
}


def content(client: Any) -> dict[bytes, bytes]:
    return {key: client.dump(key) for key in client.keys("oah:{0}:*")}


@pytest.mark.parametrize("call", CALLS)
def test_under_another_epoch_nothing_is_written(broker_driver: BrokerDriver, call: str) -> None:
    broker_driver.token = broker_driver.take("leased")  # type: ignore[attr-defined]
    broker_driver.enqueue_run("ready")
    broker_driver.enqueue_run("delayed", "late", due=timedelta(seconds=60))
    before = content(broker_driver.client)
    broker_driver.epoch = EpochId("another")
    with pytest.raises(EpochMismatch):
        CALLS[call](broker_driver)
    assert content(broker_driver.client) == before


@pytest.mark.parametrize("call", CALLS)
def test_after_a_flush_nothing_is_written(broker_driver: BrokerDriver, call: str) -> None:
    broker_driver.token = broker_driver.take("leased")  # type: ignore[attr-defined]
    broker_driver.client.flushall()
    with pytest.raises(EpochMismatch):
        CALLS[call](broker_driver)
    assert broker_driver.client.keys("*") == []


def test_mint_is_compare_and_set(broker: Broker) -> None:
    assert broker.read_epoch().id is None
    assert not broker.mint(EpochId("a"), seen=EpochId("ghost"))
    assert broker.mint(EpochId("a"), seen=None)
    assert broker.mint(EpochId("a"), seen=None)  # Retry after a lost reply.
    view = broker.read_epoch()
    assert (view.id, view.state, view.schema, view.open_for) == ("a", EpochState.REBUILDING, SCHEMA, None)
    assert not broker.mint(EpochId("b"), seen=None)
    assert broker.mint(EpochId("b"), seen=EpochId("a"))
    assert not broker.open(EpochId("a"))
    assert broker.open(EpochId("b"))
    assert broker.open(EpochId("b"))
    view = broker.read_epoch()
    assert view.state is EpochState.OPEN
    assert view.open_for is not None
    assert view.open_for < timedelta(seconds=5)


def test_view_reports_server_run_id(redis_server: Any, broker: Broker, epoch: EpochId) -> None:
    view = broker.read_epoch()
    if redis_server.in_process:
        assert (view.run_id, view.server_run_id) == (None, None)
    else:
        assert view.run_id == view.server_run_id == redis_server.client().info("server")["run_id"]


def test_rebuild_blocks_only_claims(broker_driver: BrokerDriver) -> None:
    broker_driver.take("mine")
    broker_driver.enqueue_run("ready")
    old, broker_driver.epoch = broker_driver.epoch, EpochId("new")
    assert broker_driver.broker.mint(broker_driver.epoch, seen=old)
    with pytest.raises(Rebuilding):
        broker_driver.claim()
    # Other calls still work, and the owner restored from SQL always wins.
    assert broker_driver.enqueue_run("more").place is Placement.READY
    assert broker_driver.restore("mine", W2, "b" * 32, parked=True)
    view = broker_driver.view("mine")
    assert (view.place, view.worker_id, view.token) == (Placement.PARKED, W2, "b" * 32)
    assert broker_driver.restore("mine", W2, "b" * 32)
    assert broker_driver.view("mine").place is Placement.LEASED
    assert broker_driver.restore("ready", W2, "c" * 32)
    assert broker_driver.free("ready", "c" * 32, TargetPlacement.IDLE).place is Placement.READY
    assert broker_driver.broker.open(broker_driver.epoch)
    assert {c.session_id for c in broker_driver.claim(want=9).sessions} == {"more", "ready"}


def test_state_can_be_rebuilt_after_flush(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take("running")
    broker_driver.enqueue_run("queued")
    broker_driver.client.flushall()
    broker_driver.epoch = EpochId("after")
    assert broker_driver.broker.mint(broker_driver.epoch, seen=None)
    assert broker_driver.restore("running", W1, token)
    broker_driver.hold("paused", HoldReason.PAUSED)
    assert broker_driver.broker.open(broker_driver.epoch)
    broker_driver.ensure("queued", score=1.0)
    broker_driver.ensure("running")
    assert broker_driver.renew(W1, ("running", token)).returned == ()
    assert [c.session_id for c in broker_driver.claim(W2, want=9).sessions] == ["queued"]
    assert broker_driver.free("running", token, TargetPlacement.IDLE).place is Placement.READY


def test_an_old_snapshot_is_corrected_not_wiped(broker_driver: BrokerDriver) -> None:
    """Redis reverts to a snapshot taken before `a` was claimed and `b` was enqueued."""
    broker_driver.enqueue_run("a")
    old = content(broker_driver.client)
    token = broker_driver.claim().sessions[0].token
    broker_driver.enqueue_run("b")
    for key in broker_driver.client.keys("*"):
        broker_driver.client.delete(key)
    for key, value in old.items():
        broker_driver.client.restore(key, 0, value)
    seen, broker_driver.epoch = broker_driver.epoch, EpochId("after")
    assert broker_driver.broker.mint(broker_driver.epoch, seen=seen)
    assert broker_driver.restore("a", W1, token)
    assert broker_driver.broker.open(broker_driver.epoch)
    broker_driver.ensure("b")
    assert [c.session_id for c in broker_driver.claim(W2, want=9).sessions] == ["b"]
    assert broker_driver.renew(W1, ("a", token), counter=99).returned == ()


@pytest.mark.parametrize("call", ["ensure", "hold", "renew", "restore", "free", "release", "recover", "cancel", "tick"])
def test_a_repeated_call_changes_nothing(broker_driver: BrokerDriver, call: str) -> None:
    broker_driver.token = broker_driver.take("leased")  # type: ignore[attr-defined]
    broker_driver.enqueue_run("ready")
    CALLS[call](broker_driver)
    once = _session_states(broker_driver.client)
    CALLS[call](broker_driver)
    assert _session_states(broker_driver.client) == once


def _session_states(client: Any) -> dict[str, Any]:
    """Return session states without timestamps and counters."""
    from tests.support.checks.broker_audit import sessions

    return {
        name: {field: fields[field] for field in ("state", "worker", "token", "class", "heard") if field in fields}
        for name, fields in sessions(client).items()
    }
