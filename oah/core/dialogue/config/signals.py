"""Parse a profile's `[signals]` table: where a program logs its turns, and how log records map to events.

See docs/reference/profiles.md for the format.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from oah.core.dialogue.config.table_reader import TableReader
from oah.core.dialogue.screens.classify import Pattern

Expression = Callable[[Any], Any]
"""A compiled JMESPath expression. It returns None for a record of the wrong shape."""

EVENT_FIELDS = {
    "directory": ("text",),
    "prompt": ("id", "text"),
    "message": ("id", "text"),
    "line": ("text",),
    "usage": ("id", "input", "output", "cached", "cost", "total_cost"),
    "saved_cost": ("total_cost",),
    "tool_start": ("id", "name", "input"),
    "tool_end": ("id", "name", "failed", "denied", "text"),
    "error": ("text", "status", "fatal"),
    "end": (),
}
"""The fields of each event, in the order in which the events of one record apply."""


@dataclass(frozen=True, slots=True)
class Signal:
    """One event from a program's log. The values are untrusted and may have any JSON type."""

    event: str
    values: Mapping[str, Any]

    def text(self, field: str = "text") -> str:
        """Return a field as text, concatenating a list of strings."""
        value = self.values.get(field)
        parts = value if isinstance(value, list) else [value]
        return "".join(part for part in parts if isinstance(part, str)).encode(errors="replace").decode()

    def count(self, field: str) -> int | None:
        """Return a field as an integer, summing a list."""
        value = self.values.get(field)
        numbers = [part for part in (value if isinstance(value, list) else [value]) if type(part) is int]
        return sum(numbers) if numbers else None


@dataclass(frozen=True, slots=True)
class SignalRule:
    """Produces an event for a record that satisfies `when`, or one for every object that `each` selects from it."""

    event: str
    when: Expression | None
    each: Expression | None
    fields: Mapping[str, Expression]

    def apply(self, record: Mapping[str, Any]) -> Iterator[Signal]:
        """Yield this rule's events for a record."""
        if self.when is not None and not self.when(record):
            return
        items = [record] if self.each is None else self.each(record)
        for item in items if isinstance(items, list) else ():
            if isinstance(item, dict):
                scope = {**item, "_record": record}
                yield Signal(self.event, {name: select(scope) for name, select in self.fields.items()})


@dataclass(frozen=True, slots=True, kw_only=True)
class SignalRules:
    """The compiled `[signals]` table.

    Attributes:
        files: Globs of transcripts. A turn follows the one in which its prompt appears.
        extra_files: Globs of further logs that belong to the same turn.
        database: A SQLite file to use instead of `files`. `query` selects one JSON record per row.
        root: `VARIABLE=DIRECTORY`, if an environment variable can move that directory out of the home.
        fatal_lines: Status lines of a program that is retrying a hopeless request. Group 1 is the error.
    """

    rules: tuple[SignalRule, ...]
    files: tuple[str, ...] = ()
    extra_files: tuple[str, ...] = ()
    database: str = ""
    query: str = ""
    root: str = ""
    fatal_lines: tuple[Pattern, ...] = ()

    def extract(self, record: Mapping[str, Any]) -> list[Signal]:
        """Return the events in a record."""
        return [signal for rule in self.rules for signal in rule.apply(record)]


def parse_signal_rules(
    tables: Mapping[str, Any],
    compile_expression: Callable[[str], Expression],
    compile_pattern: Callable[[str], Pattern],
    *,
    source: str,
) -> SignalRules | None:
    """Parse a profile's `[signals]` table, if any. `compile_expression` raises ValueError for bad syntax.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    if "signals" not in tables:
        return None
    table = TableReader(tables["signals"], "signals", source)
    rules = SignalRules(
        files=table.pop_strings("files"),
        extra_files=table.pop_strings("extra_files"),
        database=table.pop("database", str, ""),
        query=table.pop("query", str, ""),
        root=table.pop("root", str, str(tables.get("resume", {}).get("root", ""))),
        fatal_lines=tuple(map(compile_pattern, table.pop_strings("fatal_lines"))),
        rules=tuple(
            _parse_rule(event, rule, compile_expression)
            for event in EVENT_FIELDS
            for rule in table.pop_one_or_more_tables(event)
        ),
    )
    table.reject_unknown_keys()
    if bool(rules.files) == bool(rules.database) or bool(rules.database) != bool(rules.query):
        raise table.error("files", "set either files, or database and query")
    for path in (*rules.files, *rules.extra_files, *filter(None, [rules.database])):
        if any(part in ("", ".", "..") or ("**" in part and part != "**") for part in path.split("/")):
            raise table.error("files", f"{path!r} is not a valid glob below HOME")
    if any(not pattern.groups for pattern in rules.fatal_lines):
        raise table.error("fatal_lines", "each pattern needs a group that captures the error")
    if missing := {"prompt", "end"} - {rule.event for rule in rules.rules}:
        raise table.missing_key_error(min(missing))
    return rules


def _parse_rule(event: str, table: TableReader, compile_expression: Callable[[str], Expression]) -> SignalRule:
    fields = {}
    for key in ("when", "each", *EVENT_FIELDS[event]):
        if text := table.pop(key, str, ""):
            try:
                fields[key] = compile_expression(text)
            except ValueError as error:
                raise table.error(key, str(error)) from None
    table.reject_unknown_keys()
    return SignalRule(event, fields.pop("when", None), fields.pop("each", None), fields)
