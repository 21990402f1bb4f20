"""Parse SSE streams and resume them after a disconnect."""

import json
import time
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.client.patience import TIMEOUT_MESSAGE, Budget, Outage
from oah.client.transport import Transport, compute_retry_delay, plan_allowance_pause
from oah.errors import LimitReached, Unavailable

READ_TIMEOUT = 45.0
"""Seconds of silence after which a connection counts as dead: three missed 15-second keep-alives."""

STABLE_SECONDS = 5.0

RUN_END_EVENTS = frozenset({"run.completed", "run.failed", "run.cancelled", "run.timed_out"})
RESET = "reset"


@dataclass(frozen=True, slots=True)
class Event:
    """A run or session event.

    `number` is its sequence number within the session. The type `reset` means that events up to `number` were deleted.
    `restarts` means that the run's text so far is void, because the run starts again or corrects its reply.
    """

    number: int
    type: str
    data: Mapping[str, Any] = field(default_factory=dict)
    session_id: str | None = None
    run_id: str | None = None
    attempt: int = 0
    at: str | None = None
    restarts: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class SseFrame:
    """An SSE frame. `id` is the position from which to resume after it."""

    name: str
    id: str
    data: str


def follow_frames(
    api: Transport,
    path: str,
    *,
    after: str | None,
    deadline: float | None,
    ends: frozenset[str],
    params: Mapping[str, Any] | None = None,
) -> Generator[SseFrame]:
    """Yield the frames after a position, reconnecting as needed.

    The stream ends when the server returns 204 or closes after an event type in `ends`. `deadline` is a
    `time.monotonic` value. Raises `TimeoutError`, `NotFound`, or without a deadline `Unavailable` after a long outage.
    """
    last, name = after, ""
    outage: Outage | None = None
    failures = 0
    while True:
        opened_at = time.monotonic()
        try:
            for frame in _read(api, path, last, deadline, params or {}):
                if frame is not None or time.monotonic() - opened_at >= STABLE_SECONDS:
                    outage, failures = None, 0
                if frame is not None:
                    last, name = frame.id or last, frame.name
                    yield frame
            if name in ends:
                return
            _require_stable(opened_at)
            outage, failures = None, 0
        except _StreamExhausted:
            return
        except (Unavailable, LimitReached) as failure:
            outage = outage or Outage(Budget(deadline))
            failures += 1
            api.sleep(outage.plan_pause(failure, _choose_pause(failure, failures)))
        _check_deadline(deadline)


def _choose_pause(failure: Unavailable | LimitReached, failures: int) -> float:
    if isinstance(failure, LimitReached):
        return plan_allowance_pause(failure, failures)
    return 0.0 if failures == 1 else max(compute_retry_delay(failures), failure.retry_after.total_seconds())


def _require_stable(opened_at: float) -> None:
    """Raise Unavailable if an event stream has closed within `STABLE_SECONDS` of opening.

    A later close is normal, because proxies limit a connection's lifetime.
    """
    if time.monotonic() - opened_at < STABLE_SECONDS:
        raise Unavailable(
            "the event stream keeps closing", hint="check that proxies allow streaming", retry_after=timedelta(0)
        )


class _StreamExhausted(Exception):
    """The server returned 204 because all events were already sent."""


def _check_deadline(deadline: float | None) -> None:
    if deadline is not None and time.monotonic() >= deadline:
        raise TimeoutError(TIMEOUT_MESSAGE)


def _read(
    api: Transport, path: str, last: str | None, deadline: float | None, query: Mapping[str, Any]
) -> Iterator[SseFrame | None]:
    """Yield the frames of one connection, and None for each keep-alive."""
    timeout, params = READ_TIMEOUT, dict(query)
    if deadline is not None:  # Request frequent keep-alives so that an idle stream meets the deadline.
        timeout, params["keep_alive"] = min(READ_TIMEOUT, max(0.05, deadline - time.monotonic())), 1
    with api.stream_lines(path, params=params, last_event_id=last, read_timeout=timeout) as lines:
        if lines is None:
            raise _StreamExhausted
        yield from _parse(lines, deadline)


def _parse(lines: Iterator[str], deadline: float | None) -> Iterator[SseFrame | None]:
    name, position, data = "message", "", list[str]()
    for line in lines:
        _check_deadline(deadline)
        field_name, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if not line:
            yield SseFrame(name, position, "\n".join(data)) if data else None
            name, position, data = "message", "", []
        elif field_name == "event":
            name = value
        elif field_name == "id":
            position = value
        elif field_name == "data":
            data.append(value)


def decode_event(frame: SseFrame) -> Event:
    """Convert a frame to an object."""
    document = json.loads(frame.data)
    return Event(
        number=document.get("number", int(frame.id) if frame.id.isdigit() else 0),
        type=document.get("type", frame.name),
        data=document.get("data") or {},
        session_id=document.get("session_id"),
        run_id=document.get("run_id"),
        attempt=document.get("attempt") or 0,
        at=document.get("at"),
        restarts=document.get("restarts", False),
    )
