"""Parse the JSON Lines file of `oah run batch`."""

import glob
import json
import os
import re
from collections.abc import Collection, Sequence
from fnmatch import filter as filter_names
from typing import Any

from oah.cli.parsing.agent_arguments import parse_attachment
from oah.cli.parsing.arguments import parse_worktree
from oah.core.parsing.names import normalize_name
from oah.core.parsing.values import parse_duration
from oah.errors import InvalidRequest

_ALIASES = {"session": "session_id", "prompt": "input", "timeout": "timeout_seconds", "delay": "delay_seconds"}
_BETWEEN_VALUES = re.compile(r"(?:[\s,\ufeff]|(?:#|//).*)*")

Entry = tuple[int, dict[str, Any]]
"""A line number and the run request that starts on that line."""


def parse_batch(text: str, *, source: str) -> list[Entry]:
    """Parse JSON Lines or a JSON array into run requests. Raises InvalidRequest with the number of a bad line."""
    entries: list[Entry] = []
    decoder, line, start, end = json.JSONDecoder(), 1, 0, 0
    while (gap := _BETWEEN_VALUES.match(text, end)) and gap.end() < len(text):
        line, start = line + text.count("\n", start, gap.end()), gap.end()
        try:
            value, end = decoder.raw_decode(text, start)
            entries += [(line, _parse_request(each)) for each in (value if isinstance(value, list) else [value])]
        except json.JSONDecodeError as error:
            raise InvalidRequest(f"{source}, line {line}: invalid JSON ({error})") from None
        except (ValueError, RecursionError) as error:
            raise InvalidRequest(f"{source}, line {line}: {error}") from None
    if not entries:
        raise InvalidRequest(f"{source} contains no runs")
    _expand_names(entries, source)
    return entries


def _parse_request(value: object) -> dict[str, Any]:
    request: dict[str, Any] = {}
    for key, item in (value if isinstance(value, dict) else {"input": value}).items():
        name = _ALIASES.get(normalize_name(key), normalize_name(key))
        if name in request:
            raise ValueError(f"{name} is given twice")
        if item is not None:
            request[name] = _parse_field(name, item)
    if not isinstance(request.get("input"), str):
        raise ValueError('expected a string, or an object with an "input" string')
    json.dumps(request, allow_nan=False, ensure_ascii=False).encode()  # Python parses values that cannot be sent.
    return request


def _parse_field(name: str, value: object) -> object:
    """Accept the text that a field's option takes, in addition to the API's form."""
    if name == "attachments" and isinstance(value, list | str):
        files = [value] if isinstance(value, str) else value
        return [parse_attachment(each) if isinstance(each, str) else each for each in files]
    if name == "after":
        return [_parse_name(each) for each in (value if isinstance(value, list) else [value])]
    if name == "name":
        return _parse_name(value)
    if name == "worktree" and isinstance(value, str):
        return parse_worktree(value)
    return _parse_text_field(name, value) if isinstance(value, str) else value


def _parse_name(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int) or not str(value).strip():
        raise ValueError(f"expected the name of a line, not {json.dumps(value)[:40]}")
    return str(value).strip()


def _parse_text_field(name: str, text: str) -> object:
    if name == "cwd":
        return os.path.abspath(os.path.expanduser(text))
    if name.endswith("_seconds"):
        try:
            return parse_duration(text)
        except ValueError as error:
            raise ValueError(f"{name} is {text[:40]!r}: {error}") from None
    if name in ("priority", "max_retries") and re.fullmatch(r"\s*[+-]?\d+\s*", text):
        return int(text)
    return normalize_name(text) if name in ("class", "run_class", "on_busy", "order", "after_failure") else text


def _expand_names(entries: Sequence[Entry], source: str) -> None:
    """Replace the patterns in each `after` with the names of earlier lines, and check the names."""
    lines: dict[str, int] = {}
    for line, request in entries:
        location = f"{source}, line {line}"
        if "after" in request:
            matches = (*_match_earlier(each, lines, location) for each in request["after"])
            request["after"] = list(dict.fromkeys(matches))
        if (name := request.get("name")) in lines:
            raise InvalidRequest(f"{location}: line {lines[name]} already has the name {name!r}")
        if name is not None:
            lines[name] = line


def _match_earlier(pattern: str, names: Collection[str], location: str) -> list[str]:
    if pattern in names or re.fullmatch(r"run_\w{26}", pattern):
        return [pattern]
    if matches := filter_names(names, "*".join(map(glob.escape, pattern.split("*")))):
        return matches
    hint = "after takes a list of earlier lines' names, or of whole run IDs"
    raise InvalidRequest(f"{location}: no earlier line has the name {pattern!r}", hint=hint)
