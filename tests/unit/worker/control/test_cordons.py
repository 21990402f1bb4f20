"""Tests for persistent and per-process worker cordons."""

import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.ids import WorkerId
from oah.errors import Unavailable
from oah.ports.store.fleet.commands import PERSISTENT_CORDON_KEY, CommandKind, WorkerCommand
from oah.worker.control.cordons import POLL_INTERVAL_SECONDS, CordonState
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context
from tests.support.waiting import eventually

OP = Cordon(
    host="ant", name="w", pool="default", worker_id=WorkerId("w.1"), by="op", at=datetime(2030, 1, 1, tzinfo=UTC)
)
FOR = replace(OP, until=datetime(2030, 1, 1, 0, 0, 20, tzinfo=UTC), left=timedelta(seconds=20))


def command(*, kept: bool) -> WorkerCommand:
    return WorkerCommand(
        1, WorkerId("w.1"), CommandKind.CORDON, "op", data={PERSISTENT_CORDON_KEY: True} if kept else {}
    )


class CordonHarness:
    def __init__(self, *rows: Any) -> None:
        self.clock = ManualClock()
        self.store = ScriptedStore(get_cordon=list(rows))
        self.taking, self.turns = True, 0
        self.cordons = build(CordonState, context(self.store, Scripted(), clock=self.clock), on_change=self.on_change)

    def on_change(self, *, cordoned: bool) -> None:
        self.taking = not cordoned
        self.turns += 1

    def after(self, seconds: float) -> bool:
        self.clock.seconds += seconds
        self.cordons()
        return self.taking


def test_successor_is_cordoned_from_start_until_expiry() -> None:
    rig = CordonHarness(FOR, replace(FOR, left=timedelta(seconds=15)), None)
    assert not rig.after(0)
    assert not rig.after(5)
    assert not rig.after(14) and rig.store.called("get_cordon") == 2
    assert rig.after(1) and rig.cordons.stored is None


def test_cordon_set_during_startup_applies_on_first_heartbeat() -> None:
    rig = CordonHarness(None, OP)
    assert rig.after(0)
    assert not rig.after(1) and rig.cordons.stored == OP


def test_cordon_is_polled_periodically() -> None:
    rig = CordonHarness(None, None, OP)
    rig.after(0)
    rig.after(1)
    assert rig.after(POLL_INTERVAL_SECONDS - 1) and rig.store.called("get_cordon") == 2
    assert rig.turns == 0
    assert not rig.after(1)


def test_persistent_cordon_ends_only_when_row_is_deleted() -> None:
    """The autoscaler uncordons workers that it drained, which must not clear an operator's cordon."""
    rig = CordonHarness(OP, OP, OP, None)
    rig.after(0)
    rig.cordons.cordon_until_restart()
    rig.cordons.end()
    assert not rig.taking
    rig.cordons.end()
    assert not rig.taking
    rig.cordons.end()
    assert rig.taking


def test_transient_cordon_stays_without_persistent_row() -> None:
    rig = CordonHarness(None)
    rig.cordons.cordon_until_restart()
    assert not rig.after(0) and not rig.after(POLL_INTERVAL_SECONDS)
    rig.cordons.end()
    assert rig.taking


def test_stale_read_does_not_undo_cordon_command() -> None:
    """A cordon command arrives after the heartbeat reads the row but before it applies the result."""
    rig = CordonHarness(None)
    receiving = threading.Thread(target=lambda: rig.cordons.begin(command(kept=True)))

    def meanwhile(host: str, name: str) -> None:
        rig.store.answers["get_cordon"] = [OP]
        receiving.start()
        eventually(lambda: not rig.taking, within=10, description="the worker stops taking runs")

    rig.store.answers["get_cordon"] = [meanwhile]
    rig.cordons()
    assert not rig.taking
    receiving.join(10)
    assert (rig.taking, rig.cordons.stored) == (False, OP)


@pytest.mark.parametrize("kept", [False, True])
def test_command_applies_during_store_outage(*, kept: bool) -> None:
    rig = CordonHarness(None, None, Unavailable("away"), Unavailable("away"), OP if kept else None)
    rig.after(0)
    rig.after(0)
    if kept:
        with pytest.raises(Unavailable):
            rig.cordons.begin(command(kept=True))
        assert not rig.taking
        with pytest.raises(Unavailable):
            rig.after(5)
    else:
        rig.cordons.begin(command(kept=False))
        with pytest.raises(Unavailable):
            rig.cordons.end()
        assert rig.taking
        with pytest.raises(Unavailable):
            rig.after(5)
    assert rig.after(5) is not kept
    assert (rig.cordons.stored is None) is not kept
