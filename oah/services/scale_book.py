"""Record a pool's scaling decisions and metrics, skipping consecutive duplicates."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from oah.core.policy.scaling import Decision
from oah.errors import OahError
from oah.ports.clock import Ids
from oah.ports.scaling import DecisionFilter, NewDecision, ScaleDecision, ScaleOutcome, ScalingStore
from oah.ports.telemetry import Telemetry
from oah.services.scale_look import PoolObservation
from oah.services.scale_story import EXTERNAL_RESIZE_REASON, serialize_target_error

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

    def clear(self) -> None:
        """Remove the gauges after losing leadership."""
        for what in _UNIT_LABELS:
            self._telemetry.remove_gauge("oah_scale_units", pool=self._pool, what=what)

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
        self._store.update_decision(row, outcome=outcome, detail=detail, going=row.going, by=self._holder)
        self._telemetry.count("oah_scale_decisions_total", pool=self._pool, reason=row.reason, outcome=str(outcome))

    def record_recommendation(
        self, look: PoolObservation, decision: Decision, decision_inputs: Mapping[str, Any]
    ) -> None:
        """Record a decision for a pool without a target, if the desired size has changed."""
        rows = self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items
        if decision.desired == (rows[0].desired if rows else look.state.size):
            return
        row = self.build_decision(look.state.size, decision.desired, decision.reason, ScaleOutcome.HELD)
        self._store.add_decision(replace(row, inputs=decision_inputs, detail={"why": "there is no target"}))
        self._telemetry.count("oah_scale_decisions_total", pool=self._pool, reason=row.reason, outcome=str(row.outcome))

    def record_external_resize(self, size: int) -> None:
        """Record an external resize if the size differs from the last completed decision."""
        rows = self._store.list_scale_decisions(DecisionFilter(pool=self._pool, limit=1)).items
        if rows and rows[0].outcome is ScaleOutcome.SCALED and rows[0].desired != size:
            self._store.add_decision(
                self.build_decision(rows[0].desired, size, EXTERNAL_RESIZE_REASON, ScaleOutcome.SCALED)
            )
        self.recorded_size = size

    def record_failure(self, error: OahError) -> None:
        """Count a target failure. Log and store it only if it differs from the ongoing failure."""
        self._telemetry.count("oah_scale_target_failures_total", pool=self._pool, target=self._target)
        if error.message == self.failure:
            return
        self.failure = error.message
        log.error("target %s of pool %s: %s", self._target, self._pool, error.message)
        row = self.build_decision(self._size, self._size, "target", ScaleOutcome.FAILED)
        self._store.add_decision(replace(row, detail=serialize_target_error(error)))

    def update_gauges(self, look: PoolObservation, decision: Decision) -> None:
        """Update the pool size gauges."""
        self._size = look.state.size
        reporting = sum(1 for each in look.members if each.report is not None)
        seen = (look.state.size, decision.desired, len(look.departing), reporting)
        for what, count in zip(_UNIT_LABELS, seen, strict=True):
            self._telemetry.gauge("oah_scale_units", count, pool=self._pool, what=what)
