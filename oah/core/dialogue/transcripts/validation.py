"""Validate an agent's append-only JSON Lines transcript before resuming from it.

A killed agent can leave an incomplete last line or a tool call without a result. The latter makes the model API reject
every later request. Both can be repaired by truncating the file. Any other damage makes the transcript unusable.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

_STEP = re.compile(r"(\w+)(?:\[(\w+)=([\w.-]+)\])?\Z")


@dataclass(frozen=True, slots=True)
class PathSegment:
    """One key of a path. If `field` is set, only entries where it equals `value` are followed."""

    key: str
    field: str = ""
    value: str = ""


type IdPath = tuple[PathSegment, ...]


@dataclass(frozen=True, slots=True)
class TranscriptRules:
    """Paths to the IDs of tool calls and their results in a transcript line.

    `cut` allows truncating before an unanswered call. Without it, such a transcript is unusable.
    """

    calls: tuple[IdPath, ...] = ()
    answers: tuple[IdPath, ...] = ()
    cut: bool = False


class TranscriptState(StrEnum):
    """Whether a transcript can be resumed."""

    SOUND = "sound"
    CUT = "cut"
    """Usable after truncating to `keep` bytes and adding any missing newline."""
    BROKEN = "broken"


@dataclass(frozen=True, slots=True)
class TranscriptValidation:
    """A validation result. The first `keep` bytes are valid; `newline` means that one must be appended."""

    state: TranscriptState
    keep: int
    reason: str = ""
    newline: bool = False


def parse_id_path(text: str) -> IdPath | None:
    """Parse a path such as `a.b[type=call].id`, or return None if it is malformed."""
    steps = []
    for part in text.split("."):
        found = _STEP.match(part)
        if found is None:
            return None
        steps.append(PathSegment(found[1], found[2] or "", found[3] or ""))
    return tuple(steps)


def validate_transcript(data: bytes, rules: TranscriptRules, *, partial: bool = False) -> TranscriptValidation:
    """Validate a transcript or its tail. Set `partial` if `data` may start in the middle of a line."""
    lines = _split_lines(data)
    if partial and lines:
        lines.pop(0)
    documents: list[tuple[int, Any]] = []
    for index, (offset, line) in enumerate(lines):
        if not line.strip():
            continue
        document = parse_transcript_line(line)
        if document is not None:
            documents.append((offset, document))
        elif index == len(lines) - 1:
            return _trim_dangling_calls(
                documents, rules, end=offset, length=len(data), reason="the transcript's last line is incomplete"
            )
        else:
            return TranscriptValidation(
                TranscriptState.BROKEN, offset, "the transcript has a corrupt line before its end"
            )
    if not documents:
        return TranscriptValidation(TranscriptState.BROKEN, 0, "the transcript is empty")
    return _trim_dangling_calls(documents, rules, end=len(data), length=len(data), newline=not data.endswith(b"\n"))


def _trim_dangling_calls(
    documents: Sequence[tuple[int, Any]],
    rules: TranscriptRules,
    *,
    end: int,
    length: int,
    reason: str = "",
    newline: bool = False,
) -> TranscriptValidation:
    """Find the longest prefix in which every tool call has a result.

    This repeats because a truncation may remove the result of an earlier call.
    """
    found = [
        (offset, set(_iter_ids(document, rules.calls)), set(_iter_ids(document, rules.answers)))
        for offset, document in documents
    ]
    keep = end
    while True:
        answered = {*answers for offset, _, answers in found if offset < keep}
        dangling = [offset for offset, calls, _ in found if offset < keep and calls - answered]
        if not dangling:
            break
        keep, reason = dangling[0], "the transcript has a tool call without a result"
        if not rules.cut:
            return TranscriptValidation(TranscriptState.BROKEN, keep, reason)
    if keep == 0 or not any(offset < keep for offset, _, _ in found):
        return TranscriptValidation(TranscriptState.BROKEN, 0, reason or "the transcript is empty")
    missing = newline and keep == length
    if keep < length or missing:
        return TranscriptValidation(
            TranscriptState.CUT, keep, reason or "the transcript lacks a final newline", missing
        )
    return TranscriptValidation(TranscriptState.SOUND, keep)


def _split_lines(data: bytes) -> list[tuple[int, bytes]]:
    lines, offset = [], 0
    while offset < len(data):
        end = data.find(b"\n", offset)
        end = len(data) if end < 0 else end + 1
        lines.append((offset, data[offset:end]))
        offset = end
    return lines


def parse_transcript_line(line: bytes) -> Any:
    """Parse a transcript line, or return None if it is not a JSON object."""
    try:
        found = json.loads(line)
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else None


def _iter_ids(document: Any, paths: Sequence[IdPath]) -> Iterator[str]:
    for path in paths:
        yield from _iter_path(document, path)


def _iter_path(value: Any, path: IdPath) -> Iterator[str]:
    if isinstance(value, list):
        for each in value:
            yield from _iter_path(each, path)
    elif not path:
        if isinstance(value, str):
            yield value
    elif isinstance(value, dict) and path[0].key in value:
        step, inner = path[0], value[path[0].key]
        if step.field:
            entries = inner if isinstance(inner, list) else [inner]
            inner = [each for each in entries if isinstance(each, dict) and each.get(step.field) == step.value]
        yield from _iter_path(inner, path[1:])
