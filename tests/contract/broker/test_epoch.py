"""Test epoch fencing and rebuilds, during which claims are refused and the owner in SQL wins."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.epoch import SCHEMA, EpochState
from oah.core.model.group import group_for_workspace
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId
from oah.core.model.session import HoldReason, Placement
from oah.errors import EpochMismatch, Rebuilding
from oah.ports.broker.protocol import Broker, ClaimRequest, FreeRequest, TargetPlacement, WorkspaceLimit
from tests.support.broker_driver import LEASE, ORDER, W1, W2, WS, BrokerDriver

CALLS = {
    "enqueue": lambda desk: desk.hear(),
    "enqueue delayed": lambda desk: desk.hear(due=timedelta(seconds=1)),
    "ensure": lambda desk: desk.ensure(),
    "hold": lambda desk: desk.hold("new", HoldReason.PAUSED),
    "claim": lambda desk: desk.claim(),
    "turn": lambda desk: desk.broker.free_and_claim(
        desk.epoch,
        [FreeRequest(SessionId("leased"), ClaimToken("1".rjust(32, "0")), TargetPlacement.IDLE)],
        ClaimRequest(W1, desk.request(), LEASE, 2, 9, ORDER),
        heads=[SessionId("leased")],
    ),
    "renew": lambda desk: desk.renew(W1),
    "restore": lambda desk: desk.restore("new", W1, "a" * 32),
    "free": lambda desk: desk.free("leased", desk.token, TargetPlacement.IDLE),
    "release": lambda desk: desk.release("leased", desk.token),
    "expire": lambda desk: desk.broker.expire(desk.epoch, limit=9),
    "recover": lambda desk: desk.recover("leased", desk.token, TargetPlacement.IDLE),
    "cancel": lambda desk: desk.cancel("ready"),
    "undue": lambda desk: desk.broker.remove_due(desk.epoch, [RunId("late")]),
    "tick": lambda desk: desk.broker.tick(desk.epoch, limit=9),
    "popped": lambda desk: desk.broker.pop_run_hints(desk.epoch, [SessionId("ready")]),
    "leases": lambda desk: desk.view(),
    "limits": lambda desk: desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, 2, 3)]),
    "drop_active": lambda desk: desk.broker.drop_active(desk.epoch, group_for_workspace(WS), [SessionId("ready")]),
}


def content(client: Any) -> dict[bytes, bytes]:
    return {key: client.dump(key) for key in client.keys("oah:{0}:*")}


@pytest.mark.parametrize("call", CALLS)
def test_under_another_epoch_nothing_is_written(desk: BrokerDriver, call: str) -> None:
    desk.token = desk.take("leased")  # type: ignore[attr-defined]
    desk.hear("ready")
    desk.hear("delayed", "late", due=timedelta(seconds=60))
    before = content(desk.client)
    desk.epoch = EpochId("another")
    with pytest.raises(EpochMismatch):
        CALLS[call](desk)
    assert content(desk.client) == before


@pytest.mark.parametrize("call", CALLS)
def test_after_a_flush_nothing_is_written(desk: BrokerDriver, call: str) -> None:
    desk.token = desk.take("leased")  # type: ignore[attr-defined]
    desk.client.flushall()
    with pytest.raises(EpochMismatch):
        CALLS[call](desk)
    assert desk.client.keys("*") == []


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


def test_rebuild_blocks_only_claims(desk: BrokerDriver) -> None:
    desk.take("mine")
    desk.hear("ready")
    old, desk.epoch = desk.epoch, EpochId("new")
    assert desk.broker.mint(desk.epoch, seen=old)
    with pytest.raises(Rebuilding):
        desk.claim()
    # Other calls still work, and the owner restored from SQL always wins.
    assert desk.hear("more").place is Placement.READY
    assert desk.restore("mine", W2, "b" * 32, parked=True)
    view = desk.view("mine")
    assert (view.place, view.worker_id, view.token) == (Placement.PARKED, W2, "b" * 32)
    assert desk.restore("mine", W2, "b" * 32)
    assert desk.view("mine").place is Placement.LEASED
    assert desk.restore("ready", W2, "c" * 32)
    turn = desk.broker.free_and_claim(
        desk.epoch,
        [FreeRequest(SessionId("ready"), ClaimToken("c" * 32), TargetPlacement.IDLE)],
        ClaimRequest(W1, desk.request(), LEASE, 2, 9, ORDER),
    )
    assert [freed.place for freed in turn.freed] == [Placement.READY]
    assert turn.claim is None
    assert isinstance(turn.refused, Rebuilding)
    assert desk.broker.open(desk.epoch)
    assert {c.session_id for c in desk.claim(want=9).sessions} == {"more", "ready"}


def test_state_can_be_rebuilt_after_flush(desk: BrokerDriver) -> None:
    token = desk.take("running")
    desk.hear("queued")
    desk.client.flushall()
    desk.epoch = EpochId("after")
    assert desk.broker.mint(desk.epoch, seen=None)
    assert desk.restore("running", W1, token)
    desk.hold("paused", HoldReason.PAUSED)
    assert desk.broker.open(desk.epoch)
    desk.ensure("queued", score=1.0)
    desk.ensure("running")
    assert desk.renew(W1, ("running", token)).returned == ()
    assert [c.session_id for c in desk.claim(W2, want=9).sessions] == ["queued"]
    assert desk.free("running", token, TargetPlacement.IDLE).place is Placement.READY


def test_an_old_snapshot_is_corrected_not_wiped(desk: BrokerDriver) -> None:
    """Redis reverts to a snapshot taken before `a` was claimed and `b` was enqueued."""
    desk.hear("a")
    old = content(desk.client)
    token = desk.claim().sessions[0].token
    desk.hear("b")
    for key in desk.client.keys("*"):
        desk.client.delete(key)
    for key, value in old.items():
        desk.client.restore(key, 0, value)
    seen, desk.epoch = desk.epoch, EpochId("after")
    assert desk.broker.mint(desk.epoch, seen=seen)
    assert desk.restore("a", W1, token)
    assert desk.broker.open(desk.epoch)
    desk.ensure("b")
    assert [c.session_id for c in desk.claim(W2, want=9).sessions] == ["b"]
    assert desk.renew(W1, ("a", token), counter=99).returned == ()


@pytest.mark.parametrize("call", ["ensure", "hold", "renew", "restore", "free", "release", "recover", "cancel", "tick"])
def test_a_repeated_call_changes_nothing(desk: BrokerDriver, call: str) -> None:
    desk.token = desk.take("leased")  # type: ignore[attr-defined]
    desk.hear("ready")
    CALLS[call](desk)
    once = _session_states(desk.client)
    CALLS[call](desk)
    assert _session_states(desk.client) == once


def _session_states(client: Any) -> dict[str, Any]:
    """Return session states without timestamps and counters."""
    from tests.support.broker_audit import sessions

    return {
        name: {field: fields[field] for field in ("state", "worker", "token", "class", "heard") if field in fields}
        for name, fields in sessions(client).items()
    }
