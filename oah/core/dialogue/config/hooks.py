"""Parse hook definitions from a profile or from the deployment settings."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from oah.core.model.hook import Hook, HookTrigger
from oah.errors import InvalidRequest

MAX_HOOK_TIMEOUT_SECONDS = 3600.0
"""Maximum hook timeout. Longer work should be submitted as a run."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")
_KEYS = {"name", "when", "command", "url", "timeout_seconds"}


def parse_hooks(tables: Sequence[Mapping[str, Any]], *, source: str) -> tuple[Hook, ...]:
    """Parse and validate a list of hook tables.

    Raises:
        InvalidRequest: With code `invalid_hook`, naming the hook and the problem.
    """
    return tuple(_parse_hook(table, f"{source}: hook {number}") for number, table in enumerate(tables, 1))


def _parse_hook(table: Mapping[str, Any], where: str) -> Hook:
    unknown = sorted(set(table) - _KEYS)
    if unknown:
        raise _invalid(where, f"unknown key {unknown[0]!r}")
    name = table.get("name", "")
    if not isinstance(name, str) or not _NAME.match(name):
        raise _invalid(where, "name: letters, digits, '.', '_', '-', at most 64")
    command, url = table.get("command"), table.get("url")
    if (command is None) == (url is None):
        raise _invalid(where, "one of command and url is needed")
    return Hook(
        name=name,
        when=_parse_triggers(table.get("when"), where),
        command=() if command is None else _parse_command(command, where),
        url=None if url is None else _parse_url(url, where),
        timeout=_parse_timeout(table.get("timeout_seconds", 10), where),
    )


def _parse_triggers(value: object, where: str) -> frozenset[HookTrigger]:
    given = [value] if isinstance(value, str) else value
    known = set(HookTrigger)
    if not isinstance(given, list | tuple) or not given or any(each not in known for each in given):
        raise _invalid(where, f"when: some of {', '.join(HookTrigger)}")
    return frozenset(HookTrigger(each) for each in given)


def _parse_command(value: object, where: str) -> tuple[str, ...]:
    valid = isinstance(value, list | tuple) and value and all(isinstance(word, str) and word for word in value)
    if not valid or not isinstance(value, list | tuple):
        raise _invalid(where, "command is a list of words, the program first")
    return tuple(value)


def _parse_url(value: object, where: str) -> str:
    if not isinstance(value, str) or not value.lower().startswith(("http://", "https://")):
        raise _invalid(where, "url begins with http:// or https://")
    return value


def _parse_timeout(value: object, where: str) -> timedelta:
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 < value <= MAX_HOOK_TIMEOUT_SECONDS:
        raise _invalid(where, f"timeout_seconds is more than 0 and at most {MAX_HOOK_TIMEOUT_SECONDS:g}")
    return timedelta(seconds=value)


def _invalid(where: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"{where}: {reason}", code="invalid_hook")
