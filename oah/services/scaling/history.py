"""Record a pool's scaling decisions and metrics, skipping consecutive duplicates."""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime, timedelta
from typing import Any

from oah.core.model.scaling.pods import Losses
from oah.core.policy.scaling import lost_pods, pod_start
from oah.core.policy.scaling.sizing import Decision, History, Reason, Signals, SizingRules
from oah.errors import OahError
from oah.ports.clock import Ids
from oah.ports.store.fleet.scaling import DecisionFilter, NewDecision, ScaleDecision, ScaleOutcome, ScalingStore
from oah.ports.telemetry import Telemetry
from oah.services.monitoring.pool_load import PoolView
from oah.services.scaling.observation import PoolObservation

_DURATIONS = ("oldest_wait", "wait_p95")
EXTERNAL_RESIZE_REASON = "outside"
"""Decision reason for a resize made outside the autoscaler."""

POD_START_REASON = "pods"
"""Decision reason for a pool whose new pods cannot start."""

UNAPPLIED_OUTCOMES = (ScaleOutcome.FAILED, ScaleOutcome.HELD)


def serialize_inputs(
    view: PoolView, signals: Signals, decision: Decision, rules: SizingRules, *, staying: int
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
        "strained": decision.history.last_overload is not None
        and decision.history.last_overload == decision.history.last_up,
    }


def serialize_target_error(error: OahError) -> dict[str, Any]:
    """Serialize a target error for a decision's details."""
    return {"error": error.message, "code": error.code}


def restore_history(rows: Sequence[ScaleDecision], *, today: float, now: float) -> History:
    """Restore the policy's history from decisions ordered newest first.

    `today` is the database time, and `now` is the same instant on the policy's clock.
    """

    def latest_time(found: Sequence[ScaleDecision]) -> float | None:
        return now - max(0.0, today - found[0].at.timestamp()) if found else None

    own_decisions = [
        row for row in rows if row.outcome not in UNAPPLIED_OUTCOMES and row.reason != EXTERNAL_RESIZE_REASON
    ]
    done = [row for row in own_decisions if row.desired != _remaining_size(row)]
    grown = [row for row in done if row.desired > _remaining_size(row)]
    overloaded = [row for row in grown if row.inputs.get("strained")]
    return History(
        last_up=latest_time(grown),
        last_change=latest_time(done),
        started=bool(rows),
        last_overload=latest_time(overloaded),
    )


def _remaining_size(row: ScaleDecision) -> int:
    found: Mapping[str, Any] = row.inputs
    return int(found.get("staying", row.current))


def _seconds(value: timedelta | None) -> float | None:
    return None if value is None else value.total_seconds()


log = logging.getLogger(__name__)

_UNIT_LABELS = ("size", "desired", "going", "reporting")


class ScalingRecorder:
    """Records scaling activity for one pool and leader. Not thread-safe."""

    def __init__(
        self, store: ScalingStore, ids: Ids, telemetry: Telemetry, *, pool: str, target: str, holder: str
    ) -> None:
        self._store = store
        self._ids = ids
        self._telemetry = telemetry
        self._pool = pool
        self._target = target
        self._holder = holder
        self.reset()

    def reset(self) -> None:
        """Reset the state for a new leadership term."""
        self.failure: str | None = None
        """The target's latest error message, while it keeps failing."""
        self.recorded_size: int | None = None
        """The last target size checked against the stored decisions."""
        self._size = 0
        self._may_show_failure = True
        self._may_show_start = True
        self._may_show_losses = True

    def clear(self) -> None:
        """Remove the gauges after losing leadership."""
        for label in _UNIT_LABELS:
            self._telemetry.remove_gauge("oah_scale_units", pool=self._pool, what=label)
        self._telemetry.remove_gauge("oah_pods_cannot_start", pool=self._pool)

    def build_decision(self, current: int, desired: int, reason: str, outcome: ScaleOutcome) -> NewDecision:
        """Build an unsaved decision row."""
        return NewDecision(
            id=self._ids.new("dec"),
            pool=self._pool,
            target=self._target,
            holder=self._holder,
            current=current,
            desired=desired,
            reason=str(reason),
            outcome=outcome,
        )

    def record_outcome(self, row: ScaleDecision, outcome: ScaleOutcome, detail: Mapping[str, Any]) -> None:
        """Store a decision's outcome and count it."""
        self._may_show_failure = outcome is ScaleOutcome.FAILED
        self._store.update_decision(row, outcome=outcome, detail=detail, going=row.going, by=self._holder)
        self._telemetry.count("oah_scale_decisions_total", pool=self._pool, reason=row.reason, outcome=str(outcome))

    def record_recommendation(
        self, observation: PoolObservation, decision: Decision, decision_inputs: Mapping[str, Any]
    ) -> None:
        """Record a decision for a pool without a scale target, if the desired size has changed.

        A decision to hold the current size is skipped. Nothing applies the recommendations for such a pool, so its
        current size would look like a new recommendation.
        """
        if decision.reason in (Reason.WINDOW_HOLD, Reason.COOLDOWN_HOLD, Reason.BLIND_HOLD):
            return
        rows = self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items
        if decision.desired == (rows[0].desired if rows else observation.state.size):
            return
        row = self.build_decision(observation.state.size, decision.desired, decision.reason, ScaleOutcome.HELD)
        self._store.add_decision(
            replace(row, inputs=decision_inputs, detail={"why": "no scaling target is configured"})
        )
        self._telemetry.count("oah_scale_decisions_total", pool=self._pool, reason=row.reason, outcome=str(row.outcome))

    def record_external_resize(self, size: int) -> None:
        """Record an external resize if the size differs from the last completed decision."""
        rows = self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items
        if rows and rows[0].outcome is ScaleOutcome.SCALED and rows[0].desired != size:
            self._store.add_decision(
                self.build_decision(rows[0].desired, size, EXTERNAL_RESIZE_REASON, ScaleOutcome.SCALED)
            )
        self.recorded_size = size

    def record_recovery(self, size: int, decision_inputs: Mapping[str, Any]) -> None:
        """Record that the target works and has the right size, if the last decision says that it failed."""
        if not self._may_show_failure:
            return
        rows = self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items
        if rows and rows[0].outcome is ScaleOutcome.FAILED and rows[0].reason != POD_START_REASON:
            row = self.build_decision(size, size, Reason.STEADY, ScaleOutcome.SCALED)
            self._store.add_decision(replace(row, inputs=decision_inputs))
        self._may_show_failure = False

    def record_start(self, observation: PoolObservation, decision_inputs: Mapping[str, Any]) -> None:
        """Make the last decision say whether the pool's new pods are starting or cannot start.

        Only the beginning and the end of a failure add a decision, because pods start all the time.
        """
        workers, size = observation.new_workers, observation.state.size
        cannot_start = workers is not None and not workers.can_start
        self._telemetry.gauge("oah_pods_cannot_start", int(cannot_start), pool=self._pool)
        if workers is None and not self._may_show_start:
            return
        last = next(iter(self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items), None)
        is_first = last is None and workers is not None
        if is_first or cannot_start != (last is not None and last.reason == POD_START_REASON):
            reason = POD_START_REASON if cannot_start else Reason.STEADY
            row = self.build_decision(size, size, reason, ScaleOutcome.FAILED if cannot_start else ScaleOutcome.SCALED)
            inputs = {**decision_inputs, "staying": size}
            self._store.add_decision(replace(row, inputs=inputs, detail=pod_start.write_detail({}, workers)))
            self._telemetry.count("oah_scale_decisions_total", pool=self._pool, reason=reason, outcome=str(row.outcome))
        elif last is not None and (detail := pod_start.write_detail(last.detail, workers)) != last.detail:
            self._store.update_decision(last, outcome=last.outcome, detail=detail, going=last.going, by=self._holder)
        self._may_show_start = workers is not None

    def record_losses(self, losses: Losses | None, read_time: Callable[[], datetime]) -> None:
        """Make the last decision name the pool's lost pods."""
        if losses is None and not self._may_show_losses:
            return
        last = next(iter(self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items), None)
        if last is None and losses is not None:
            row = self.build_decision(self._size, self._size, Reason.STEADY, ScaleOutcome.SCALED)
            last = self._store.add_decision(row)
        if last is not None and (detail := lost_pods.write_detail(last.detail, losses, read_time())) != last.detail:
            self._store.update_decision(last, outcome=last.outcome, detail=detail, going=last.going, by=self._holder)
        self._may_show_losses = losses is not None

    def record_failure(self, error: OahError) -> None:
        """Count a target failure. Log and store it only if it differs from the ongoing failure."""
        self._may_show_failure = True
        self._telemetry.count("oah_scale_target_failures_total", pool=self._pool, target=self._target)
        if error.message == self.failure:
            return
        self.failure = error.message
        log.error("target %s of pool %s: %s", self._target, self._pool, error.message)
        row = self.build_decision(self._size, self._size, "target", ScaleOutcome.FAILED)
        self._store.add_decision(replace(row, detail=serialize_target_error(error)))

    def update_gauges(self, observation: PoolObservation, desired: int) -> None:
        """Update the pool size gauges."""
        self._size = observation.state.size
        self._telemetry.count("oah_scale_target_failures_total", 0, pool=self._pool, target=self._target)
        reporting = sum(1 for each in observation.members if each.report is not None)
        seen = (observation.state.size, desired, len(observation.departing), reporting)
        for label, count in zip(_UNIT_LABELS, seen, strict=True):
            self._telemetry.gauge("oah_scale_units", count, pool=self._pool, what=label)
