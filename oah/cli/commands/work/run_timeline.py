"""`oah run steps`: show where a run's time went."""

import json
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from oah.cli.display.output import field, json_option, print_list, print_table, seconds_cell
from oah.cli.server_access.connection import Connection, pass_connection
lazy from oah.core import documents

type _Row = dict[str, object]

_COLUMNS = (
    ("STEP", field("number")),
    ("ATTEMPT", field("attempt")),
    ("KIND", field("kind")),
    ("NAME", field("name")),
    ("OUTCOME", field("outcome")),
    ("STARTED", field("started_at")),
    ("DURATION", seconds_cell("seconds")),
    ("INPUT", field("input")),
)
_MAIN_ARGUMENTS = ("command", "cmd", "file_path", "path", "pattern", "url", "query")


@click.command()
@click.argument("run_id", metavar="RUN")
@json_option
@pass_connection
def steps(connection: Connection, /, run_id: str, *, as_json: bool) -> None:
    """List a run's steps with their durations.

    Rows without a number show the time in the queue, the time until the agent got its input, and the total.
    """
    client = connection.client
    found = client.steps(run_id)
    if as_json:
        print_list(found, _COLUMNS, as_json=True)
    else:
        print_table(build_timeline(client.run(run_id), client.attempts(run_id), found), _COLUMNS)


def build_timeline(
    run: documents.Run, attempts: Sequence[documents.Attempt], found: Sequence[documents.Step]
) -> list[_Row]:
    """Return the steps and the periods between them, in the order of their starts."""
    rows = [*_list_waits(run, attempts), *map(_describe_step, found)]
    rows.sort(key=lambda row: datetime.fromisoformat(str(row["started_at"])))
    return [*rows, _describe_period("total", None, run["created_at"], run["ended_at"])]


def _list_waits(run: documents.Run, attempts: Sequence[documents.Attempt]) -> Iterator[_Row]:
    since = run["created_at"]
    for attempt in attempts:
        yield from _split_wait(run, attempt["attempt"], since, attempt["started_at"])
        since = attempt["ended_at"] or attempt["started_at"]
    if run["status"] == "queued" or not attempts:
        yield from _split_wait(run, None, since, run["ended_at"])
    elif (seconds := run.get("start_seconds")) is not None:
        last = attempts[-1]
        yield {**_describe_period("start", last["attempt"], last["started_at"], None), "seconds": seconds}


def _split_wait(run: documents.Run, attempt: int | None, since: str, until: str | None) -> Iterator[_Row]:
    """Yield the wait before an attempt. Its first part is for predecessors, a delay or a requeue, if that is known."""
    queued_at = run["queued_at"]
    if run["deferred"] and until is None:
        yield _describe_period("waiting", attempt, since, None)
        return
    if _measure(since, queued_at) > timedelta(0) and _measure(queued_at, until) >= timedelta(0):
        yield _describe_period("waiting", attempt, since, queued_at)
        since = queued_at
    yield _describe_period("queue", attempt, since, until)


def _describe_period(name: str, attempt: int | None, since: str, until: str | None) -> _Row:
    seconds = _measure(since, until).total_seconds()
    return {"attempt": attempt, "kind": "run", "name": name, "started_at": since, "seconds": seconds}


def _describe_step(step: documents.Step) -> _Row:
    is_timed = step["kind"] != "system" and step["state"] != "abandoned"
    return {
        **step,
        "outcome": step["outcome"] or (None if step["state"] == "finished" else step["state"]),
        "seconds": _measure(step["started_at"], step["ended_at"]).total_seconds() if is_timed else None,
        "input": _format_input(step["data"].get("input")),
    }


def _format_input(given: Any) -> str | None:
    """Return a call's command or path, or else all of its input."""
    if isinstance(given, Mapping):
        given = next(filter(None, map(given.get, _MAIN_ARGUMENTS)), given)
    if isinstance(given, list):
        return " ".join(map(str, given))
    return given if given is None or isinstance(given, str) else json.dumps(given, ensure_ascii=False)


def _measure(since: str, until: str | None) -> timedelta:
    return (datetime.now(UTC) if until is None else datetime.fromisoformat(until)) - datetime.fromisoformat(since)
