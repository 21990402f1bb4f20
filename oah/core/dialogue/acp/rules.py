"""Parse a profile's optional `[acp]` table."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from oah.core.dialogue.config.table_reader import TableReader
from oah.core.dialogue.transcripts.json_paths import JsonSelector, parse_selector
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.errors import InvalidRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class AcpRules:
    """Session options, and the ways in which a program departs from the protocol.

    Attributes:
        auth_method: ID of the authentication method to select before opening a session.
        mode: ID of the session mode to select, which usually determines what needs permission.
        transcript: Where the program stores a conversation, so that a rolled-back turn can be removed from it.
        cumulative_tokens: Token counts are running totals instead of counts per turn.
        failure_update: Matches an update which means that the turn failed and its last message is the error.
        error_prefixes: If the turn's last text chunk starts with one of these, it is an error and not a reply.
        notice_prefixes: Text chunks that start with one of these are not part of the reply.
    """

    auth_method: str
    mode: str
    transcript: ResumeRules
    cumulative_tokens: bool
    failure_update: JsonSelector | None
    error_prefixes: tuple[str, ...]
    notice_prefixes: tuple[str, ...]


def parse_acp_rules(table: Mapping[str, Any], *, source: str) -> AcpRules:
    """Parse and validate the table. Raises InvalidRequest `invalid_profile`, naming the file and key."""
    reader = TableReader(table, "acp", source)
    transcript = reader.pop("transcript", str, "")
    if transcript.startswith("/") or ".." in transcript.split("/"):
        raise reader.missing_key_error("transcript (a glob below HOME)")
    variable, _, directory = reader.pop("transcript_root", str, "").partition("=")
    try:
        failure_update = parse_selector(reader.pop("failure_update", str, ""))
    except ValueError as error:
        raise InvalidRequest(f"profile {source}: acp.failure_update: {error}", code="invalid_profile") from None
    rules = AcpRules(
        auth_method=reader.pop("auth_method", str, ""),
        mode=reader.pop("mode", str, ""),
        transcript=ResumeRules(argv=(), record=transcript, root=(variable, directory)),
        cumulative_tokens=reader.pop_bool("cumulative_tokens"),
        failure_update=failure_update,
        error_prefixes=reader.pop_strings("error_prefixes"),
        notice_prefixes=reader.pop_strings("notice_prefixes"),
    )
    reader.reject_unknown_keys()
    return rules
