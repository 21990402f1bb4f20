"""Encode script arguments and decode script replies. Durations are passed to scripts as relative milliseconds."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import batched

from oah.core.model.dispatch.group import Group, GroupKind
from oah.core.model.ids import WorkerId
from oah.core.model.sessions.session import Placement
from oah.ports.broker.protocol import FreeResult, PlacementResult

CHUNK_SIZE = 256
"""Maximum items per script call, so that a call blocks the server for a few milliseconds at most."""


def as_ms(duration: timedelta) -> int:
    """Round a duration to whole milliseconds."""
    return round(duration / timedelta(milliseconds=1))


def maybe_ms(duration: timedelta | None) -> int | None:
    """Round an optional duration to whole milliseconds."""
    return None if duration is None else as_ms(duration)


def from_ms(text: str) -> timedelta:
    """Parse a duration in milliseconds from a reply."""
    return timedelta(milliseconds=float(text))


def maybe_from_ms(text: str) -> timedelta | None:
    """Parse a duration in milliseconds, treating `-1` and the empty string as None."""
    return None if text in ("-1", "") else from_ms(text)


def chunks[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Yield slices of at most `CHUNK_SIZE` items."""
    return batched(items, CHUNK_SIZE)


def split_rows(words: Sequence[str], width: int) -> Iterator[tuple[str, ...]]:
    """Split a flat reply into rows of `width` fields."""
    return zip(*(iter(words),) * width, strict=True)


def decode_placements(words: Sequence[str]) -> list[PlacementResult]:
    """Decode (state, owner) pairs."""
    return [
        PlacementResult(Placement(state), WorkerId(owner) if owner else None) for state, owner in split_rows(words, 2)
    ]


def decode_free_results(words: Sequence[str]) -> list[FreeResult]:
    """Decode (state, owner) pairs in which the state `other` means that another token holds the session."""
    return [
        FreeResult(None if state == "other" else Placement(state), WorkerId(owner) if owner else None)
        for state, owner in split_rows(words, 2)
    ]


def encode_group(group: Group) -> str:
    """Encode a group as the name that scripts use."""
    kind = "ws" if group.kind is GroupKind.WORKSPACE else group.kind.value
    return f"{kind}:{group.name}" if group.name else kind
