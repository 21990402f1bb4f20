"""Serialize the inputs of scaling decisions, and restore policy history from stored decisions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import timedelta
from typing import Any

from oah.core.policy.scaling import Decision, History, Rules, Signals
from oah.errors import OahError
from oah.ports.scaling import ScaleDecision, ScaleOutcome
from oah.services.signals import PoolView

_DURATIONS = ("oldest_wait", "wait_p95")
EXTERNAL_RESIZE_REASON = "outside"
"""Decision reason for a resize made outside the autoscaler."""

UNAPPLIED_OUTCOMES = (ScaleOutcome.FAILED, ScaleOutcome.HELD)


def serialize_inputs(
    view: PoolView, signals: Signals, decision: Decision, rules: Rules, *, staying: int
) -> dict[str, Any]:
    """Serialize the policy's inputs and computed pressures. `staying` is the size without departing workers."""
    counts = {name: value for name, value in asdict(signals).items() if name not in _DURATIONS}
    waits = {f"{name}_seconds": _seconds(getattr(signals, name)) for name in _DURATIONS}
    return {
        **counts,
        **waits,
        "staying": staying,
        "reporting": len(view.workers),
        "capped": view.capped,
        "unserved": view.unserved,
        "bound": sum(view.bound.values()),
        "doubts": list(view.doubts),
        "minimum": rules.minimum,
        "maximum": rules.maximum,
        "per_unit": rules.per_unit,
        "slots_per_unit": rules.slots_per_unit,
        "capacities": sorted({each.capacity for each in view.workers}),
        "suggested": decision.suggested,
        "pressures": dict(decision.pressures),
        "strained": decision.history.strained is not None and decision.history.strained == decision.history.last_up,
    }


def serialize_target_error(error: OahError) -> dict[str, Any]:
    """Serialize a target error for a decision's details."""
    return {"error": error.message, "code": error.code}


def restore_history(rows: Sequence[ScaleDecision], *, today: float, now: float) -> History:
    """Restore the policy's history from decisions ordered newest first.

    `db_now` is the database time, and `now` is the same instant on the policy's clock.
    """

    def moment(found: Sequence[ScaleDecision]) -> float | None:
        return now - max(0.0, today - found[0].at.timestamp()) if found else None

    ours = [row for row in rows if row.outcome not in UNAPPLIED_OUTCOMES and row.reason != EXTERNAL_RESIZE_REASON]
    done = [row for row in ours if row.desired != _remaining_size(row)]
    grown = [row for row in done if row.desired > _remaining_size(row)]
    strained = [row for row in grown if row.inputs.get("strained")]
    return History(last_up=moment(grown), last_change=moment(done), started=bool(rows), strained=moment(strained))


def _remaining_size(row: ScaleDecision) -> int:
    found: Mapping[str, Any] = row.inputs
    return int(found.get("staying", row.current))


def _seconds(value: timedelta | None) -> float | None:
    return None if value is None else value.total_seconds()
