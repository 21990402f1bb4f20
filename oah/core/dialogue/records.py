"""The record that an agent program keeps of a conversation, judged before the program is asked to go on with it.

A record is a file of JSON documents, one a line, that only grows. A program that was killed leaves two kinds of damage:
a last line that is not whole, and a call of a tool that nobody answered, which makes the model's API refuse every later
request. Both are at the end: cutting back to before them is a repair. Anything else that is wrong is no work for us.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

_STEP = re.compile(r"(\w+)(?:\[(\w+)=([\w.-]+)\])?\Z")


@dataclass(frozen=True, slots=True)
class PathSegment:
    """One key of a path; of a list, every entry. ``field``: only entries whose field has this value."""

    key: str
    field: str = ""
    value: str = ""


IdPath = tuple[PathSegment, ...]


@dataclass(frozen=True, slots=True)
class TranscriptRules:
    """Where in a line the ids of calls and of their answers are. ``cut``: whether a call without an answer may be cut
    off with all that follows; else such a record is of no use."""

    calls: tuple[IdPath, ...] = ()
    answers: tuple[IdPath, ...] = ()
    cut: bool = False


class TranscriptState(StrEnum):
    """What a record is good for."""

    SOUND = "sound"
    CUT = "cut"
    """Sound when it is as long as the judgement says (and ends in a newline)."""
    BROKEN = "broken"


@dataclass(frozen=True, slots=True)
class TranscriptValidation:
    """``keep``: how many bytes of what was judged are sound. ``newline``: one is missing after them."""

    state: TranscriptState
    keep: int
    why: str = ""
    newline: bool = False


def parse_id_path(text: str) -> IdPath | None:
    """``a.b[type=call].id``; None where it is no path."""
    steps = []
    for part in text.split("."):
        found = _STEP.match(part)
        if found is None:
            return None
        steps.append(PathSegment(found[1], found[2] or "", found[3] or ""))
    return tuple(steps)


def validate_transcript(data: bytes, rules: TranscriptRules, *, partial: bool = False) -> TranscriptValidation:
    """The record, or its end: with ``partial`` the first line may be the rest of one."""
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
                documents, rules, end=offset, length=len(data), why="its last line is not whole"
            )
        else:
            return TranscriptValidation(TranscriptState.BROKEN, offset, "a line in its middle is not whole")
    if not documents:
        return TranscriptValidation(TranscriptState.BROKEN, 0, "there is nothing in it")
    return _trim_dangling_calls(documents, rules, end=len(data), length=len(data), newline=not data.endswith(b"\n"))


def _trim_dangling_calls(
    documents: Sequence[tuple[int, Any]],
    rules: TranscriptRules,
    *,
    end: int,
    length: int,
    why: str = "",
    newline: bool = False,
) -> TranscriptValidation:
    """Back to where every call has its answer: what is cut off may have held the answer of an earlier one."""
    found = [
        (offset, set(_iter_ids(document, rules.calls)), set(_iter_ids(document, rules.answers)))
        for offset, document in documents
    ]
    keep = end
    while True:
        answered = {name for offset, _, answers in found if offset < keep for name in answers}
        dangling = [offset for offset, calls, _ in found if offset < keep and calls - answered]
        if not dangling:
            break
        keep, why = dangling[0], "a call in it was never answered"
        if not rules.cut:
            return TranscriptValidation(TranscriptState.BROKEN, keep, why)
    if keep == 0 or not any(offset < keep for offset, _, _ in found):
        return TranscriptValidation(TranscriptState.BROKEN, 0, why or "there is nothing in it")
    missing = newline and keep == length
    if keep < length or missing:
        return TranscriptValidation(TranscriptState.CUT, keep, why or "its last line has no end", missing)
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
    """The object of a line of a record; None for what is none."""
    try:
        found = json.loads(line)
    except (ValueError, RecursionError):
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
