"""The reply of a program, read from the record that it keeps of its conversation: whole where its screen was cut.

A record is a file of JSON documents, one a line. It counts only where it is seen to be the same turn: the last text of
a user in it that is the one we gave, and after it words whose end is what the screen shows, letter for letter (how they
were wrapped, framed or coloured says nothing). Else there is nothing here, and what was read from the screen stays.

The table ``[record]`` of a profile: ``said``, ``told``: where a line has what the program said and what a user told it
(`headless.Spot`); ``file``: the record, a glob below HOME with ``{ref}`` (default: that of ``[resume]``).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from oah.core.dialogue.headless import JsonSelector, parse_selector
from oah.core.dialogue.records import parse_transcript_line
from oah.core.dialogue.resuming import REF_PLACEHOLDER
from oah.core.dialogue.screen import fold_text
from oah.errors import InvalidRequest

SUFFIX_MATCH_LENGTH = 40
"""Folded characters at the end that are enough to know the reply by; a shorter one must be there as a whole."""
_MAX_LINES = 20_000
"""Looked at from the end of a record."""


@dataclass(frozen=True, slots=True)
class TranscriptReplyRules:
    """See the module."""

    said: JsonSelector
    told: JsonSelector
    file: str = ""


def extract_transcript_reply(
    data: bytes, text: str, shown: str, rules: TranscriptReplyRules, *, partial: bool = False
) -> str | None:
    """All that was said since `text`, if its end is that of `shown`. `partial`: the first line may be the rest of
    one."""
    expected = fold_text(text)
    lines = [line for line in data.split(b"\n")[1 if partial else 0 :] if line.strip()]
    parts: list[str] = []
    for number, line in enumerate(reversed(lines[-_MAX_LINES:])):
        document = parse_transcript_line(line)
        if document is None:
            if number == 0:
                continue  # it is being written
            return None
        user_text = rules.told.extract([document])
        if user_text is not None and expected and fold_text(user_text) == expected:
            return _join_if_matching(parts[::-1], shown)
        agent_text = rules.said.extract([document])
        if agent_text is not None and agent_text.strip():
            parts.append(agent_text.strip("\n"))
    return None


def _join_if_matching(said: list[str], shown: str) -> str | None:
    if not said:
        return None
    last, seen = fold_text(said[-1]), fold_text(shown)
    matched = 0
    for one, other in zip(reversed(last), reversed(seen), strict=False):
        if one != other:
            break
        matched += 1
    return "\n\n".join(said) if 0 < min(len(last), len(seen), SUFFIX_MATCH_LENGTH) <= matched else None


def parse_transcript_reply_rules(table: Mapping[str, Any], *, record: str, source: str) -> TranscriptReplyRules:
    """From the table. `record`: that of ``[resume]``. Raises InvalidRequest `invalid_profile`."""
    unknown = sorted(set(table) - {"said", "told", "file"})
    if unknown:
        raise _invalid(source, f"unknown key 'record.{unknown[0]}'")
    file = table.get("file", record)
    if not isinstance(file, str) or file.startswith("/") or ".." in file.split("/") or file.count(REF_PLACEHOLDER) != 1:
        raise _invalid(source, "record.file must be a glob below HOME with one {ref}")
    return TranscriptReplyRules(
        _require_selector(table, "said", source), _require_selector(table, "told", source), file
    )


def _require_selector(table: Mapping[str, Any], key: str, source: str) -> JsonSelector:
    text = table.get(key)
    try:
        found = parse_selector(text) if isinstance(text, str) else None
    except ValueError as error:
        raise _invalid(source, f"record.{key}: {error}") from None
    if found is None:
        raise _invalid(source, f"record.{key} is missing")
    return found


def _invalid(source: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
