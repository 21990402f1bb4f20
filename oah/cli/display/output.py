"""Format command output as JSON or as pipe-friendly columns.

Control characters are removed from table cells, so that user-supplied text cannot inject escape sequences into an
operator's terminal.
"""

import dataclasses
import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click

from oah.core.parsing.timestamps import format_utc
lazy from oah.core import documents
lazy from oah.core.parsing.text import remove_controls

STATUS_COLOURS: Mapping[str, str] = {
    "completed": "green",
    "running": "cyan",
    "waiting_tool": "cyan",
    "queued": "yellow",
    "failed": "red",
    "timed_out": "red",
    "cancelled": "magenta",
    "ok": "green",
    "warning": "yellow",
    "error": "red",
    "idle": "green",
    "busy": "cyan",
    "stopping": "yellow",
    "needs answer": "yellow",
    "ready": "green",
    "working": "cyan",
    "merged": "magenta",
    "rejected": "red",
}

_SHORT_ID_LENGTH = 8
_FREE_TEXT_COLUMNS = frozenset({"INPUT", "TITLE", "DESCRIPTION", "NOTE"})
"""The only columns whose text is truncated. IDs and error messages are always shown in full."""

json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


def to_jsonable(value: Any) -> Any:
    """Convert a value for JSON: dataclasses to objects, datetimes to RFC 3339 and durations to seconds."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {f.name: to_jsonable(getattr(value, f.name)) for f in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return {str(k): to_jsonable(v) for k, v in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [to_jsonable(v) for v in value]
    if isinstance(value, datetime):
        return format_utc(value, "auto")
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Path):
        return str(value)
    return value


def emit_json(value: Any, *, indent: int | None = 2) -> None:
    """Print a JSON document, escaping lone surrogates regardless of the terminal's encoding."""
    text = json.dumps(to_jsonable(value), ensure_ascii=False, indent=indent)
    write_text(text + "\n", errors="backslashreplace")


def write_text(text: str, *, errors: str = "replace") -> None:
    """Write text to stdout as UTF-8, replacing characters that cannot be encoded."""
    stream = getattr(sys.stdout, "buffer", None)
    if stream is None:
        sys.stdout.write(text)
        sys.stdout.flush()
        return
    sys.stdout.flush()
    stream.write(text.encode("utf-8", errors))
    stream.flush()


def print_reply(reply: str | bytes) -> None:
    """Print what an agent or a sender has written. A terminal gets no control codes, and a pipe gets the exact data."""
    if sys.stdout.isatty():
        write_text(remove_controls(reply if isinstance(reply, str) else reply.decode(errors="replace")))
    elif isinstance(reply, str):
        write_text(reply)
    else:
        write_bytes(reply)


def write_bytes(data: bytes) -> None:
    """Write raw bytes to stdout."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def format_cell(value: Any, *, width: int | None = None) -> str:
    """Format a value as one printable line, truncated with an ellipsis if it exceeds `width`."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Mapping):
        value = ",".join(f"{k}={'-' if v is None else v}" for k, v in value.items()) or "-"
    elif isinstance(value, (list, tuple)):
        value = ",".join(str(v) for v in value) or "-"
    if not (text := str(value)).isprintable():
        text = "".join(c if c.isprintable() else " " for c in text)
    if width is not None and len(text) > width:
        return text[: width - 1] + "…"
    return text


def short_id(identifier: str) -> str:
    """Return the end of an ID, which every command accepts in its place."""
    return identifier[-_SHORT_ID_LENGTH:]


def format_age(timestamp: Any, *, now: datetime | None = None) -> str:
    """Format the time since a timestamp, for example as `12s`, `3m`, `5h` or `2d`."""
    if not timestamp:
        return "-"
    then = timestamp if isinstance(timestamp, datetime) else datetime.fromisoformat(str(timestamp))
    return format_duration(((now or datetime.now(UTC)) - then).total_seconds())


def format_duration(seconds: float) -> str:
    """Format a duration in the largest suitable unit."""
    seconds = max(0.0, seconds)
    if seconds < 10:
        return f"{seconds:.1f}s"
    for size, unit in ((86400, "d"), (3600, "h"), (60, "m")):
        if seconds >= size * 2:
            return f"{int(seconds // size)}{unit}"
    return f"{int(seconds)}s"


type Column[Item] = tuple[str, Callable[[Item], object]]
"""A column's title, and the function that takes its cell from an item."""


def version_cell(worker: documents.Worker) -> str:
    """Format a worker's version, flagging it if it differs from the API's."""
    return f"{worker.get('version')} (differs from API)" if worker.get("version_skew") else str(worker.get("version"))


def slots_cell(worker: documents.Worker) -> str:
    """Format busy, open and maximum slots as `3/4 of 8`, with the run weight in parentheses if it differs."""
    busy, slots, maximum = worker.get("busy") or 0, worker.get("slots") or 0, worker.get("slots_max") or 0
    weight = worker.get("weight") or busy
    taken = f"{busy}" if weight == busy else f"{busy} ({weight})"
    return f"{taken}/{slots} of {maximum}" if maximum > slots else f"{taken}/{slots}"


def pressure_cell(worker: documents.Worker) -> str:
    """Format the resources under pressure on a worker."""
    return ",".join(str(each) for each in worker.get("pressure") or ()) or "-"


def seconds_cell(name: str) -> Callable[[Mapping[str, object]], Any]:
    """Return a column getter that formats a duration field."""

    def pick(item: Mapping[str, object]) -> str | None:
        seconds = item.get(name)
        if not isinstance(seconds, int | float):
            return None
        return f"{seconds * 1000:.0f}ms" if 0 < seconds < 1 else format_duration(seconds)

    return pick


def field(name: str) -> Callable[[Mapping[str, object]], Any]:
    """Return a column getter for a field."""
    return lambda item: item.get(name)


def id_cell(name: str) -> Callable[[Mapping[str, object]], Any]:
    """Return a column getter for an ID, which is short in a terminal and whole for a script."""
    return lambda item: short_id(str(item[name])) if item.get(name) and sys.stdout.isatty() else item.get(name)


def print_table[Item](items: Iterable[Item], columns: Sequence[Column[Item]], *, err: bool = False) -> None:
    """Print aligned columns with a header. Statuses are coloured on a terminal."""
    rows = [
        [format_cell(pick(item), width=60 if title in _FREE_TEXT_COLUMNS else None) for title, pick in columns]
        for item in items
    ]
    headers = [title for title, _ in columns]
    widths = [
        max(len(headers[i]), *(len(row[i]) for row in rows)) if rows else len(headers[i]) for i in range(len(headers))
    ]
    click.secho("  ".join(h.ljust(w) for h, w in zip(headers, widths, strict=True)).rstrip(), bold=True, err=err)
    lines = ("  ".join(_colour_cell(v, w) for v, w in zip(row, widths, strict=True)).rstrip() for row in rows)
    click.echo("".join(f"{line}\n" for line in lines), nl=False, err=err)


def append_table[Item](items: Sequence[Item], columns: Sequence[Column[Item]]) -> None:
    """Print an empty line and a table, unless there are no items."""
    if items:
        click.echo()
        print_table(items, columns)


def _colour_cell(value: str, width: int) -> str:
    colour = STATUS_COLOURS.get(value)
    padded = value.ljust(width)
    return click.style(padded, fg=colour) if colour else padded


def print_fields(item: Mapping[str, object], *, skip: Sequence[str] = ()) -> None:
    """Print one field per line, flattening nested names with dots and omitting nulls."""
    lines = [(format_cell(name), value) for name, value in _flatten(item) if name not in skip and value is not None]
    width = max((len(name) for name, _ in lines), default=0)
    for name, value in lines:
        # An empty host list blocks every host, which a dash would show as no restriction.
        shown = "none" if name.endswith("allowed_hosts") and value == [] else format_cell(value)
        colour = STATUS_COLOURS.get(shown)
        click.echo(f"{name.ljust(width)}  {click.style(shown, fg=colour) if colour else shown}")


def _flatten(item: Mapping[str, object], prefix: str = "") -> Iterable[tuple[str, Any]]:
    for name, value in item.items():
        if isinstance(value, Mapping) and value:
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def print_list[Item](
    items: Sequence[Item], columns: Sequence[Column[Item]], *, as_json: bool, limit: int | None = None
) -> None:
    """Print items as a table or as `{items, more}` JSON.

    With `limit`, the caller should fetch one extra item so that truncation can be detected.
    """
    more = limit is not None and len(items) > limit
    shown = items[:limit] if more else items
    if as_json:
        emit_json({"items": shown, "more": more})
        return
    print_table(shown, columns)
    print_limit_notice(len(items), limit)


def print_limit_notice(count: int, limit: int | None) -> None:
    """Say on standard error that a list was cut, if it was."""
    if limit is not None and count > limit:
        click.echo(f"only the first {limit} are shown; raise --limit to see more", err=True)


def print_item(item: Mapping[str, object], *, as_json: bool, skip: Sequence[str] = ()) -> None:
    """Print one item as JSON or as one field per line."""
    if as_json:
        emit_json(item)
    else:
        print_fields(item, skip=skip)
