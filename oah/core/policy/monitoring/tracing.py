"""Build a run's trace from its history. IDs are hashes, so every controller builds the same spans."""

import hashlib
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from oah.core.model.runs.run import Run
from oah.core.model.runs.trace import RunHistory, Span

_TRACE_ID = re.compile(r"(?!0{32})[0-9a-f]{32}")
_TRACEPARENT = re.compile(rf"00-({_TRACE_ID.pattern})-((?!0{{16}})[0-9a-f]{{16}})-([0-9a-f]{{2}})")
_FAILURES = frozenset({"failed", "timed_out", "worker_lost", "refused"})
_OPERATIONS = {"model": "chat", "tool": "execute_tool"}


class Sampler(NamedTuple):
    """The fraction of traces to keep, and whether a caller's decision takes precedence."""

    ratio: float
    follow_parent: bool = True


def parse_sampler(name: str, argument: str) -> Sampler:
    """Read `OTEL_TRACES_SAMPLER` and its argument. As in the SDKs, invalid values select the default."""
    try:
        ratio = float(argument)
    except ValueError:
        ratio = 1.0
    ratios = {"always_on": 1.0, "always_off": 0.0, "traceidratio": ratio if 0 <= ratio <= 1 else 1.0}
    root = name.lower().removeprefix("parentbased_")
    return Sampler(ratios[root], root != name.lower()) if root in ratios else Sampler(1.0)


def build_spans(history: RunHistory, *, sample_ratio: float, follow_parent: bool = True) -> list[Span]:
    """Return the run's spans, parents first, or an empty list if the run is not sampled."""
    run, usage = history.run, history.run.report.usage
    trace_id, parent_id, sampled = _resolve_context(run)
    if sampled is None or not follow_parent:
        sampled = trace_id % 2**64 < sample_ratio * 2**64
    if not sampled:
        return []
    root = Span(
        name=f"run {history.agent}",
        trace_id=trace_id,
        span_id=_hash(f"{run.id}/{history.ended_at.isoformat()}", size=8),  # A requeued run ends more than once.
        parent_id=parent_id,
        start=run.created_at,
        end=max(run.created_at, history.ended_at),
        failed=run.status in _FAILURES,
        attributes={
            "oah.run.id": run.id,
            "oah.run.parent_id": run.parent_run_id,
            "oah.run.class": run.run_class.value,
            "oah.run.status": run.status.value,
            "oah.session.id": run.session_id,
            "oah.workspace.id": run.workspace_id,
            "oah.cost_usd": usage.cost_usd,
            "gen_ai.operation.name": "invoke_agent",
            "gen_ai.conversation.id": run.session_id,
            "gen_ai.agent.name": history.agent,
            "gen_ai.usage.input_tokens": usage.input_tokens,
            "gen_ai.usage.output_tokens": usage.output_tokens,
            "error.type": run.error.code if run.error else None,
        },
    )
    return [root, *_build_children(root, history)]


def _resolve_context(run: Run) -> tuple[int, int | None, bool | None]:
    """Return the trace ID, and the caller's span ID and sampling decision. Invalid metadata is ignored."""
    if caller := _TRACEPARENT.fullmatch(str(run.metadata.get("traceparent"))):
        return int(caller[1], 16), int(caller[2], 16), bool(int(caller[3], 16) & 1)
    given = _TRACE_ID.fullmatch(str(run.metadata.get("trace_id")))
    trace_id = int(given[0], 16) if given else _hash(run.id, size=16)
    return trace_id, None, None


def _build_children(root: Span, history: RunHistory) -> Iterator[Span]:
    queued_since = root.start
    for attempt in history.attempts:
        yield _child(root, "queued", attempt.attempt, queued_since, attempt.started_at)
        span = replace(
            _child(root, "attempt", attempt.attempt, attempt.started_at, attempt.ended_at),
            failed=attempt.outcome in _FAILURES,
            attributes={
                "oah.attempt.number": attempt.attempt,
                "oah.attempt.reason": attempt.reason.value,
                "oah.outcome": attempt.outcome,
                "oah.worker.id": attempt.worker_id,
            },
        )
        yield span
        for step in history.steps:
            if step.attempt == attempt.attempt:
                yield replace(
                    _child(span, step.kind, step.number, step.at, step.ended_at),
                    failed=step.outcome in _FAILURES,
                    attributes={
                        "oah.step.name": step.name,
                        "oah.outcome": step.outcome,
                        "gen_ai.operation.name": _OPERATIONS.get(step.kind),
                        "gen_ai.tool.name": step.name if step.kind == "tool" else None,
                    },
                )
        queued_since = span.end
    if not history.attempts:
        yield _child(root, "queued", 1, root.start, root.end)


def _child(parent: Span, name: str, number: int, start: datetime, end: datetime | None) -> Span:
    return Span(
        name=name,
        trace_id=parent.trace_id,
        span_id=_hash(f"{parent.span_id}/{name}/{number}", size=8),
        parent_id=parent.span_id,
        start=start,
        end=max(start, end or parent.end),
    )


def _hash(text: str, *, size: int) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:size])
