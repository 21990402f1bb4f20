"""Space a change's requests to a forge, so that all processes together stay below its limits.

The state is the timestamps of the latest requests of each kind, which may be reserved in the future. Each window allows
a number of requests within any period of its length.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

_MAX_RESERVED_SECONDS = 120
type RequestKind = Literal["read", "write", "creation"]
"""A write is one publication or closing, with its reads. Opening a pull request is also a creation."""


@dataclass(frozen=True, slots=True)
class Window:
    """At most `requests` in any `seconds`."""

    requests: int
    seconds: float


_WINDOWS: Mapping[str, Mapping[RequestKind, Window]] = {
    # GitHub allows 80 creations a minute and 500 an hour. It also allows 900 points a minute, of which a read costs one
    # and a write five. The rest is left to watches and reviews.
    "github": {"read": Window(40, 10), "write": Window(10, 15), "creation": Window(400, 3600)},
    "gitlab": {"read": Window(100, 10), "write": Window(25, 15)},
}


def find_window(forge: str, kind: RequestKind) -> Window | None:
    """Return the window for a kind of request. Gitea has no limits."""
    return _WINDOWS.get(forge, {}).get(kind)


def reserve(times: Sequence[float], window: Window, *, now: float, patience: float) -> tuple[list[float], float]:
    """Return the new timestamps and the wait before a request. Nothing is reserved if the wait exceeds `patience`."""
    # A timestamp far in the future means that the clock has moved back.
    recent = sorted(each for each in times if now - window.seconds < each < now + _MAX_RESERVED_SECONDS)
    slot = now if len(recent) < window.requests else recent[-window.requests] + window.seconds
    slot = max([slot, *recent[-1:]])
    wait = slot - now
    return (recent if wait > patience else [*recent, slot][-window.requests :]), wait
