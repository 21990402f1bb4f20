"""Parse a profile's `[resume]` table, which describes how to resume the agent's conversation.

Keys:
    argv: Arguments that resume the conversation with ID `{ref}`.
    new: Arguments that start a conversation with a generated UUID as `{ref}`. If unset, the agent picks the ID.
    capture: Pattern whose group 1 captures the ID from the screen.
    record: Glob under HOME for the transcript, where `{ref}` matches a UUID. It is validated before resuming.
    calls, answers: Paths to the IDs of tool calls and results, such as `message.content[type=tool_use].id`.
    dangling: `cut` truncates the transcript before an unanswered call; `fresh` starts a new conversation.
    refused: Patterns for lines that report a failure to resume.
    root: `NAME=DIRECTORY`, where the environment variable NAME relocates that prefix of `record`.
    any_cwd: Whether a conversation can be resumed from a different working directory.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from oah.core.dialogue.screens.classify import Pattern
from oah.core.dialogue.transcripts.validation import IdPath, TranscriptRules, parse_id_path
from oah.errors import InvalidRequest

REF_PLACEHOLDER = "{ref}"
_UUID = "[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}"
_SAFE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@-]{0,199}\Z")
_KEYS = frozenset({"new", "argv", "capture", "record", "calls", "answers", "dangling", "refused", "any_cwd", "root"})


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeRules:
    """The parsed `[resume]` table of a profile."""

    argv: tuple[str, ...]
    new: tuple[str, ...] = ()
    capture: Pattern | None = None
    record: str = ""
    records: TranscriptRules = field(default_factory=TranscriptRules)
    refused: tuple[Pattern, ...] = ()
    any_cwd: bool = False
    root: tuple[str, str] = ("", "")

    def build_arguments(self, ref: str, *, new: bool) -> tuple[str, ...]:
        """Return the extra command-line arguments that start or resume conversation `ref`."""
        return tuple(part.replace(REF_PLACEHOLDER, ref) for part in (self.new if new else self.argv))

    def is_refusal(self, text: str) -> bool:
        """Return whether the screen text reports a failure to resume."""
        lines = text.splitlines()
        return any(pattern.search(line) for pattern in self.refused for line in lines)

    def capture_ref(self, text: str) -> str | None:
        """Return the last valid conversation ID in the screen text, or None."""
        if self.capture is None:
            return None
        found = [match.group(1) for line in text.splitlines() if (match := self.capture.search(line)) is not None]
        return next((name for name in reversed(found) if name and is_valid_session_ref(name)), None)


def is_valid_session_ref(text: str) -> bool:
    """Return whether an untrusted conversation ID from the agent is safe to use as an argument."""
    return _SAFE.match(text) is not None


def extract_ref_from_path(record: str, path: str) -> str | None:
    """Extract the conversation ID from a POSIX path relative to HOME, or return None if it does not match `record`."""
    pieces = []
    for part in re.split(r"(\*\*/|\*|\{ref\})", record):
        match part:
            case "**/":
                pieces.append("(?:[^/]+/)*")
            case "*":
                pieces.append("[^/]*")
            case "{ref}":
                pieces.append(f"({_UUID})")
            case _:
                pieces.append(re.escape(part))
    found = re.match("".join(pieces) + r"\Z", path)
    return None if found is None or not found.groups() else str(found[1])


def parse_resume_rules(table: Mapping[str, Any], compile_: Callable[[str], Pattern], *, source: str) -> ResumeRules:
    """Parse and validate the `[resume]` table.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    unknown = sorted(set(table) - _KEYS)
    if unknown:
        raise _invalid(source, f"unknown key 'resume.{unknown[0]}'")
    argv, record, dangling = (
        _get_strings(table, "argv", source),
        table.get("record", ""),
        table.get("dangling", "fresh"),
    )
    if not argv:
        raise _invalid(source, "resume.argv is missing")
    if (
        not isinstance(record, str)
        or record.startswith("/")
        or ".." in record.split("/")
        or record.count(REF_PLACEHOLDER) > 1
    ):
        raise _invalid(source, "resume.record must be a glob below HOME with one {ref}")
    root, _, prefix = str(table.get("root", "")).partition("=")
    if root and not (prefix and record.startswith(prefix + "/")):
        raise _invalid(source, "resume.root must be NAME=DIRECTORY, where resume.record starts with DIRECTORY")
    if dangling not in ("cut", "fresh"):
        raise _invalid(source, f"resume.dangling must be cut or fresh, not {dangling!r}")
    capture, any_cwd = table.get("capture", ""), table.get("any_cwd", False)
    if not isinstance(capture, str) or not isinstance(any_cwd, bool):
        raise _invalid(source, "resume.capture must be a string, resume.any_cwd a boolean")
    return ResumeRules(
        argv=argv,
        new=_get_strings(table, "new", source),
        capture=compile_(capture) if capture else None,
        record=record,
        records=TranscriptRules(
            calls=_parse_paths(table, "calls", source),
            answers=_parse_paths(table, "answers", source),
            cut=dangling == "cut",
        ),
        refused=tuple(compile_(each) for each in _get_strings(table, "refused", source)),
        any_cwd=any_cwd,
        root=(root, prefix),
    )


def _get_strings(table: Mapping[str, Any], key: str, source: str) -> tuple[str, ...]:
    value = table.get(key, [])
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise _invalid(source, f"resume.{key} must be a list of strings")
    return tuple(value)


def _parse_paths(table: Mapping[str, Any], key: str, source: str) -> tuple[IdPath, ...]:
    found: Sequence[IdPath | None] = [parse_id_path(each) for each in _get_strings(table, key, source)]
    if None in found:
        raise _invalid(source, f"resume.{key}: a path must consist of keys, dots and [field=value]")
    return tuple(path for path in found if path is not None)


def _invalid(source: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
