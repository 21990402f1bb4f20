"""The history of a finished run, and the trace spans that describe it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from oah.core.model.runs.run import Attempt, Run, Step


@dataclass(frozen=True, slots=True, kw_only=True)
class RunHistory:
    """A finished run with its attempts and steps, both in order."""

    run: Run
    agent: str
    ended_at: datetime
    attempts: Sequence[Attempt]
    steps: Sequence[Step]


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """A finished span. Attributes whose value is None are not exported."""

    name: str
    trace_id: int
    span_id: int
    parent_id: int | None
    start: datetime
    end: datetime
    attributes: Mapping[str, str | int | float | None] = field(default_factory=dict)
    failed: bool = False
