"""Parse the `[resume]` and `[record]` tables of a profile."""

from collections.abc import Callable, Mapping
from typing import Any, Literal, Self

from pydantic import field_validator, model_validator

from oah.core.dialogue.config.fields import HomePath, Selector, SomeStrings, Strings, parse_table
from oah.core.dialogue.screens.classify import Pattern
from oah.core.dialogue.transcripts.reply import TranscriptReplyRules
from oah.core.dialogue.transcripts.resume_rules import REF_PLACEHOLDER, ResumeRules
from oah.core.dialogue.transcripts.validation import TranscriptRules, parse_id_path
from oah.core.parsing.json_paths import parse_selector
from oah.core.parsing.validation import Schema
from oah.errors import InvalidRequest


class ResumeTable(Schema):
    """How a new process [continues the conversation](../explanation/homes.md) with the ID `{ref}`."""

    argv: SomeStrings
    """Arguments that resume the conversation."""
    new: Strings = ()
    """Arguments that start a conversation with an ID from OAH."""
    capture: str = ""
    """Captures the ID from the screen."""
    record: HomePath = ""
    """Glob for the transcript, which is validated before resuming."""
    root: str = ""
    """`VARIABLE=DIRECTORY`, if that environment variable can relocate the directory with which `record` starts."""
    calls: Strings = ()
    """Paths to the IDs of tool calls, such as `content[type=tool_use].id`."""
    answers: Strings = ()
    """Paths to the same IDs in tool results."""
    dangling: Literal["cut", "fresh"] = "fresh"
    """If a tool call has no result, `cut` removes it and `fresh` starts a new conversation."""
    refused: Strings = ()
    """Lines that report a failure to resume."""
    relocate: Strings = ()
    """Globs below the home whose content or name has the session's paths. OAH updates them after a move or fork."""
    rebuilt: Strings = ()
    """Globs of files below HOME to delete when those paths change, because the program rebuilds them."""
    any_cwd: bool = False
    """Resuming works from another working directory."""

    @field_validator("calls", "answers")
    @classmethod
    def _check_paths(cls, paths: Strings) -> Strings:
        if None in map(parse_id_path, paths):
            raise ValueError("a path must consist of keys, dots and [field=value]")
        return paths

    @model_validator(mode="after")
    def _check_record(self) -> Self:
        variable, _, prefix = self.root.partition("=")
        if self.record.count(REF_PLACEHOLDER) > 1:
            raise ValueError("record must be a glob below HOME with one {ref}")
        if variable and not (prefix and self.record.startswith(prefix + "/")):
            raise ValueError("root must be NAME=DIRECTORY, where record starts with DIRECTORY")
        return self


def parse_resume_rules(table: Mapping[str, Any], compile_: Callable[[str], Pattern], *, source: str) -> ResumeRules:
    """Parse and validate the `[resume]` table.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    resume = parse_table(ResumeTable, table, "resume", source)
    calls, answers = (tuple(filter(None, map(parse_id_path, paths))) for paths in (resume.calls, resume.answers))
    variable, _, prefix = resume.root.partition("=")
    return ResumeRules(
        argv=tuple(resume.argv),
        new=tuple(resume.new),
        capture=compile_(resume.capture) if resume.capture else None,
        record=resume.record,
        records=TranscriptRules(calls=calls, answers=answers, cut=resume.dangling == "cut"),
        refused=tuple(map(compile_, resume.refused)),
        any_cwd=resume.any_cwd,
        root=(variable, prefix),
    )


class RecordTable(Schema):
    """Completes a reply that scrolled off the screen. Prefer `[signals]`."""

    file: HomePath = ""
    """Glob with one `{ref}`. Default: `resume.record`."""
    said: Selector
    """Selects the agent's text."""
    told: Selector
    """Selects the user's text."""


def parse_transcript_reply_rules(table: Mapping[str, Any], *, record: str, source: str) -> TranscriptReplyRules:
    """Parse the `[record]` table, using `record` as the default file.

    Raises:
        InvalidRequest: With code `invalid_profile`.
    """
    parsed = parse_table(RecordTable, {"file": record, **table}, "record", source)
    agent_text, user_text = parse_selector(parsed.said), parse_selector(parsed.told)
    if agent_text is None or user_text is None or parsed.file.count(REF_PLACEHOLDER) != 1:
        reason = "record.file needs one {ref}, and record.said and record.told must not be empty"
        raise InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
    return TranscriptReplyRules(agent_text, user_text, parsed.file)
