"""Match the start and end reports of an attempt's steps, limit their size and detect step timeouts."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import islice
from typing import Any

from oah.core.model.runs.run import Run
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.runs.timeout import TimeoutReason

MAX_NAME_CHARACTERS = 200
MAX_VALUE_CHARACTERS = 2_000
MAX_VALUES = 8
MAX_TRACKED_STEPS = 10_000
_MAX_CONTAINERS = 100
"""Bounds the nesting of a stored value, which later code walks recursively."""


def select_step_timeout(run: Run, kind: str) -> timedelta | None:
    """Return the run's limit for one step of a kind."""
    seconds = run.options.get("model_timeout_seconds") if kind == StepKind.MODEL else None
    return run.step_timeout if seconds is None else timedelta(seconds=seconds)


@dataclass(slots=True)
class StepTracker:
    """The steps of one attempt. Times are seconds on one monotonic clock.

    Returned reports are ready to store: each step has a start, at most one end, and an ID that is unique within the
    attempt even if the program reuses its own IDs in the next turn. A start is repeated only to complete its input.
    """

    last_report_at: float | None = None
    _open: dict[str, tuple[StepReport, float]] = field(default_factory=dict)
    _inputs: dict[str, object] = field(default_factory=dict)
    """The whole input of each open step."""
    _seen: set[str] = field(default_factory=set)
    _count: int = 0
    _overdue: StepReport | None = None

    def report(self, report: StepReport, now: float) -> list[StepReport]:
        """Accept a driver's report and return the reports to store."""
        self.last_report_at = now
        key, stored = report.call_id, []
        name = report.name[:MAX_NAME_CHARACTERS]
        data = _shorten(report.data)
        if key not in self._seen and self._count < MAX_TRACKED_STEPS:
            self._seen.add(key)
            self._count += 1
            start = StepReport(str(self._count), report.kind, name or report.kind.value, None, data)
            self._open[key] = (start, now)
            self._inputs[key] = report.data.get("input")
            stored.append(start)
        elif report.outcome is None and key in self._open and _completes(report.data.get("input"), self._inputs[key]):
            self._inputs[key] = report.data["input"]
            stored.append(replace(self._open[key][0], data=data))
        if report.outcome is not None and key in self._open:
            start, _ = self._open.pop(key)
            del self._inputs[key]
            outcome = StepOutcome.TIMED_OUT if start is self._overdue else report.outcome
            stored.append(StepReport(start.call_id, start.kind, name, outcome, data))
        return stored

    def overdue(
        self, timeout: timedelta | None, now: float, *, model_timeout: timedelta | None = None
    ) -> TimeoutReason | None:
        """Return the timeout that an open step has caused, if any. `model_timeout` defaults to `timeout`."""
        for step, started_at in self._open.values():
            limit = (model_timeout if step.kind is StepKind.MODEL else None) or timeout
            if self._overdue is None and limit is not None and now - started_at >= limit.total_seconds():
                self._overdue = step
        if self._overdue is None:
            return None
        return TimeoutReason.MODEL if self._overdue.kind is StepKind.MODEL else TimeoutReason.STEP

    def restart_timers(self, now: float) -> None:
        """Give open steps their full timeout again, because a tool does not run until its permission is granted."""
        self._open = {key: (start, now) for key, (start, _) in self._open.items()}

    def end_turn(self) -> list[StepReport]:
        """Close the steps that are still open and return their end reports."""
        ends = [
            replace(start, outcome=StepOutcome.TIMED_OUT if start is self._overdue else StepOutcome.ABANDONED, data={})
            for start, _ in self._open.values()
        ]
        self._open.clear()
        self._inputs.clear()
        self._seen.clear()
        self._overdue = None
        return ends


def _completes(given: object, known: object) -> bool:
    """Return whether an input adds arguments and keeps the known ones. Any other known value is a placeholder.

    A program, its hook and its permission requests describe one call differently, and in any order.
    """
    arguments = known if isinstance(known, Mapping) else {}
    return isinstance(given, Mapping) and given.items() > arguments.items()


def _shorten(data: Mapping[str, Any]) -> dict[str, Any]:
    """Convert to plain JSON. A long value becomes the start of its text, and sets `truncated`."""
    result: dict[str, Any] = {"truncated": True} if len(data) > MAX_VALUES else {}
    for name, value in islice(data.items(), MAX_VALUES):
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
        if len(text) > MAX_VALUE_CHARACTERS or (
            text is not value and text.count("[") + text.count("{") > _MAX_CONTAINERS
        ):
            result |= {name: text[:MAX_VALUE_CHARACTERS], "truncated": True}
        else:
            result[name] = value if text is value else json.loads(text)
    return result
