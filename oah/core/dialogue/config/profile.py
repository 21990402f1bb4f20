"""Parse agent profiles: TOML descriptions of how to drive an agent program.

Every profile needs a `name` and a `kind`.

Kinds:
    screen: A full-screen program. A `[headless]` table adds the agent NAME-headless, with one process per run.
    acp: A program that speaks the Agent Client Protocol on its standard input and output.
    marker: A long-lived interpreter that runs an input file and prints markers around each turn.
    command: One process per run, whose exit code is the outcome.
    noop: An in-process agent that replies immediately.

Keys:
    argv: The command line.
    boot: Text written to `{scratch}/boot` before startup.
    inject: The line typed to start a marker turn.
    interrupt_key, quit: Input that interrupts a turn, and input that exits the program.
    interrupt_again_seconds: Delay before a second interrupt key, for programs that ask for confirmation.
    ready_seconds: Startup timeout.
    idle_timeout_seconds: Maximum time without progress. Unlimited by default.
    cpu_is_progress: Whether CPU use by the process tree counts as progress.
    slot_weight: Worker slots used by one agent (default 1). Raise it for agents that need more memory.
    steer: Whether text may be typed during a turn. The program must discard unread input when the turn ends.
    messages: Whether the agent receives messages. Off by default for marker and command agents.
    wait_timeout_seconds: Maximum wait for the answer to a question.
    env, rows, cols: Environment and terminal size.
    failed_code: Error code for a turn with a nonzero status.

Tables:
    recovery: `strategy` and `max_attempts` for runs whose worker is lost. Runs can override them.
    retry: `max_retries`, `initial_seconds`, `factor`, `max_seconds`, `jitter`, `on`. Runs can override them.
    hooks: Entries with `name`, `when`, `command` or `url`, and `timeout_seconds`.
    answers: Entries with `action`, `names`, `kinds`, `matches`, `answer`. See `core/policy/auto_answer.py`.
    acp: See `acp/rules.py`.
    screen: See `screen_profile.py`.
    home, limits: See `home_and_limits.py`.
    resume, record: See `transcripts/resume_rules.py` and `transcripts/reply.py`.

In `argv`, `{python}` is OAH's interpreter, `{scratch}` is the agent's private directory, and `{input}` is the run's
input (command profiles only).

An interrupted turn must end with a nonzero status. Status 0 means that it finished before the cancel.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from enum import StrEnum
from typing import Any

from oah.core.dialogue.config.home_and_limits import validate_home_and_limits
from oah.core.dialogue.config.hooks import parse_hooks
from oah.core.model.hook import Hook
from oah.core.model.retry import NO_RETRY_OVERRIDES, RetryOptions, parse_retry_options
from oah.core.model.run import RecoveryStrategy
from oah.errors import InvalidRequest

_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}\Z")


HEADLESS_SUFFIX = "-headless"
"""Name suffix of a profile's headless variant."""


class Kind(StrEnum):
    """The driver that a profile uses."""

    MARKER = "marker"
    COMMAND = "command"
    NOOP = "noop"
    SCREEN = "screen"
    HEADLESS = "headless"
    ACP = "acp"


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """A parsed agent profile. `source` identifies its origin in error messages."""

    name: str
    kind: Kind
    argv: tuple[str, ...] = ()
    boot: str = ""
    inject: str = ""
    interrupt_key: str = "\x03"
    interrupt_again: timedelta | None = None
    quit: str = ""
    ready: timedelta = timedelta(seconds=30)
    env: Mapping[str, str] = field(default_factory=dict)
    rows: int = 40
    cols: int = 100
    failed_code: str = "exit_nonzero"
    idle: timedelta | None = None
    cpu_is_progress: bool = False
    hooks: tuple[Hook, ...] = ()
    steer: bool = False
    messages: bool | None = None
    recovery_strategy: RecoveryStrategy | None = None
    recovery_max_attempts: int | None = None
    retry: RetryOptions = NO_RETRY_OVERRIDES
    answers: tuple[Mapping[str, Any], ...] = ()
    wait: timedelta | None = None
    slot_weight: int = 1
    tables: Mapping[str, Any] = field(default_factory=dict)
    """Raw tables for the screen, resume and home parsers."""
    source: str = ""

    @property
    def accepts_messages(self) -> bool:
        """Whether the agent receives messages. Off by default for agents that would execute them as code."""
        return self.kind not in (Kind.MARKER, Kind.COMMAND) if self.messages is None else self.messages


def parse_profile(text: str, *, source: str) -> Profile:
    """Parse a profile from TOML text.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise _invalid(source, str(error)) from None
    return profile_from_table(table, source=source)


def profile_from_table(table: Mapping[str, Any], *, source: str) -> Profile:
    """Build and validate a profile from a decoded TOML file or a section of `oah.toml`."""
    unknown = sorted(set(table) - set(_TYPES))
    if unknown:
        raise _invalid(source, f"unknown key {unknown[0]!r}")
    for key, value in table.items():
        if not _has_type(value, _TYPES[key]):
            raise _invalid(source, f"{key} must be a {_TYPES[key]}")
    name, kind = table.get("name", ""), table.get("kind", "")
    if not _NAME.match(name):
        raise _invalid(source, f"name {name!r}: lower case letters, digits, '.', '_', '-', at most 64")
    if kind not in set(Kind):
        raise _invalid(source, f"kind {kind!r}: one of {', '.join(Kind)}")
    plain = {
        key: table[key]
        for key in (
            "boot",
            "inject",
            "interrupt_key",
            "quit",
            "rows",
            "cols",
            "failed_code",
            "cpu_is_progress",
            "steer",
            "messages",
            "slot_weight",
        )
        if key in table
    }
    strategy, max_attempts = _parse_recovery(table.get("recovery", {}), source=source)
    profile = Profile(
        name=name,
        kind=Kind(kind),
        argv=tuple(table.get("argv", ())),
        env=dict(table.get("env", {})),
        ready=timedelta(seconds=table.get("ready_seconds", 30)),
        hooks=parse_hooks(table.get("hooks", ()), source=f"profile {source}"),
        idle=_get_duration(table, "idle_timeout_seconds"),
        interrupt_again=_get_duration(table, "interrupt_again_seconds"),
        answers=tuple(table.get("answers", ())),
        wait=_get_duration(table, "wait_timeout_seconds"),
        recovery_strategy=strategy,
        recovery_max_attempts=max_attempts,
        retry=_parse_retry(table.get("retry", {}), source=source),
        tables={key: table[key] for key in _SCREEN_TABLES if key in table},
        source=source,
        **plain,
    )
    _validate_profile(profile)
    return profile


def _get_duration(table: Mapping[str, Any], key: str) -> timedelta | None:
    return timedelta(seconds=table[key]) if key in table else None


def derive_headless_profile(profile: Profile) -> Profile | None:
    """Return the headless variant of a screen profile, or None if it has no `[headless]` table."""
    section = profile.tables.get("headless")
    if profile.kind is not Kind.SCREEN or not isinstance(section, Mapping):
        return None
    return replace(profile, name=profile.name + HEADLESS_SUFFIX, kind=Kind.HEADLESS, quit="", steer=False)


def _parse_recovery(section: Mapping[str, Any], *, source: str) -> tuple[RecoveryStrategy | None, int | None]:
    """Parse the `[recovery]` table."""
    unknown = sorted(set(section) - {"strategy", "max_attempts"})
    if unknown:
        raise _invalid(source, f"unknown key 'recovery.{unknown[0]}'")
    strategy, attempts = section.get("strategy"), section.get("max_attempts")
    if strategy is not None and strategy not in set(RecoveryStrategy):
        raise _invalid(source, f"recovery.strategy {strategy!r}: one of {', '.join(RecoveryStrategy)}")
    if attempts is not None and (not isinstance(attempts, int) or isinstance(attempts, bool) or attempts < 0):
        raise _invalid(source, "recovery.max_attempts must be a whole number, 0 for never again")
    return None if strategy is None else RecoveryStrategy(strategy), attempts


def _parse_retry(section: Mapping[str, Any], *, source: str) -> RetryOptions:
    """Parse the `[retry]` table."""
    try:
        return parse_retry_options(section)
    except InvalidRequest as error:
        raise _invalid(source, error.message) from None


_SCREEN_TABLES = (
    "screen",
    "acp",
    "files",
    "resume",
    "record",
    "signals",
    "check",
    "headless",
    "version",
    "home",
    "limits",
    "worktree",
)
_TYPES = {
    "name": "string",
    "kind": "string",
    "argv": "list of strings",
    "boot": "string",
    "inject": "string",
    "interrupt_key": "string",
    "interrupt_again_seconds": "number",
    "quit": "string",
    "ready_seconds": "number",
    "env": "table of strings",
    "rows": "number",
    "cols": "number",
    "failed_code": "string",
    "idle_timeout_seconds": "number",
    "cpu_is_progress": "boolean",
    "hooks": "list of tables",
    "answers": "list of tables",
    "wait_timeout_seconds": "number",
    "steer": "boolean",
    "slot_weight": "whole number",
    "messages": "boolean",
    "recovery": "table",
    "retry": "table",
    "screen": "table",
    "acp": "table",
    "resume": "table",
    "record": "table",
    "signals": "table",
    "check": "table",
    "home": "table",
    "worktree": "table",
    "limits": "table",
    "headless": "table",
    "version": "table",
    "files": "list of tables",
}


def _has_type(value: object, kind: str) -> bool:
    match kind:
        case "list of strings":
            return isinstance(value, list) and all(isinstance(entry, str) for entry in value)
        case "table of strings":
            return isinstance(value, dict) and all(isinstance(entry, str) for entry in value.values())
        case "table":
            return isinstance(value, dict)
        case "list of tables":
            return isinstance(value, list) and all(isinstance(entry, dict) for entry in value)
        case "boolean":
            return isinstance(value, bool)
        case "whole number":
            return isinstance(value, int) and not isinstance(value, bool) and value > 0
        case "number":
            return isinstance(value, int | float) and not isinstance(value, bool) and value > 0
        case _:
            return isinstance(value, str)


def _validate_profile(profile: Profile) -> None:
    validate_home_and_limits(profile.tables, source=profile.source)
    if profile.kind is Kind.NOOP:
        return
    if not profile.argv:
        raise _invalid(profile.source, "argv is missing")
    if profile.kind is Kind.MARKER and "{turn}" not in profile.inject:
        raise _invalid(profile.source, "inject must contain {turn}, which identifies the turn in the end marker")


def _invalid(source: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
