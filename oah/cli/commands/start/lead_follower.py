"""Show the runs of a lead's children beside its own, and relay their questions."""

import queue
import time
from contextlib import suppress
from typing import Any, cast

import click

from oah.cli.commands.start.run_follower import ChildFollower, RunFollower
from oah.cli.commands.work.usage import describe_usage
from oah.cli.display.output import format_cell
from oah.errors import Unavailable
from oah.runtime.threads import start_thread
lazy from oah.client import Client, Event
lazy from oah.core import documents

_POLL_SECONDS = 1.0
_STOP_SECONDS = 30


class LeadFollower:
    """Shows the progress of a lead's run and of its children's runs in the terminal.

    Each run's event stream has a thread. Only the calling thread prints, so nothing interrupts a question.
    """

    def __init__(self, client: Client, lead: RunFollower) -> None:
        self._client = client
        self._lead = lead
        self._events: queue.SimpleQueue[tuple[RunFollower, Event | Exception | None]] = queue.SimpleQueue()
        self._followed: set[str] = set()
        self._polled_at = 0.0

    def follow(self, *, after: int | None = None) -> None:
        """Return when the lead's run has ended. Its events up to the number `after` are skipped."""
        start_thread(self._stream, args=(self._lead, after))
        try:
            while (item := self._take()) != (self._lead, None):
                follower, event = item
                if isinstance(event, Exception):
                    raise event
                if event is not None:
                    follower.handle(event)
        finally:
            self._lead.end_line()

    def finish(self, lead: documents.Run, *, quiet: bool) -> None:
        """Stop the children of a run that has ended early, and print each child's outcome and usage."""
        if lead["status"] != "completed":
            self._client.cancel(lead["id"])
        runs: list[documents.Run] = []
        for run in reversed(self._client.runs(parent=lead["id"])):
            runs.append(run if run["ended_at"] else self._await_stop(run["id"]))
        if quiet or not runs:
            return
        for child in self._client.children(lead["session_id"]):
            if own := [run for run in runs if run["session_id"] == child["session_id"]]:
                _print_child(child, own, lead)
        if total := _describe_total([lead, *runs]):
            click.echo(f"the lead and its children: {total}", err=True)

    def _await_stop(self, run_id: str) -> documents.Run:
        try:
            return self._client.wait(run_id, timeout=_STOP_SECONDS)
        except TimeoutError:
            return self._client.run(run_id)

    def _take(self) -> tuple[RunFollower, Event | Exception | None]:
        while True:
            if time.monotonic() - self._polled_at >= _POLL_SECONDS:
                with suppress(Unavailable):  # The lead's stream reports an outage that lasts.
                    self._find_new_runs()
                self._polled_at = time.monotonic()
            with suppress(queue.Empty):
                return self._events.get(timeout=_POLL_SECONDS)

    def _find_new_runs(self) -> None:
        for run in reversed(self._client.runs(parent=self._lead.run_id)):
            if run["id"] not in self._followed:
                name = self._client.session(run["session_id"])["title"] or run["session_id"]
                self._followed.add(run["id"])
                start_thread(self._stream, args=(ChildFollower(self._lead, run["id"], name), None))

    def _stream(self, follower: RunFollower, after: int | None) -> None:
        try:
            for event in self._client.stream(follower.run_id, after=after):
                self._events.put((follower, event))
        except Exception as error:  # noqa: BLE001 - the calling thread raises it
            self._events.put((follower, error))
        self._events.put((follower, None))


def _print_child(child: documents.Child, runs: list[documents.Run], lead: documents.Run) -> None:
    facts = (runs[-1]["status"], _describe_total(runs))
    lines = [f"{child['agent']}: {'; '.join(filter(None, facts))}"]
    warnings = dict.fromkeys(each for run in runs for each in run["warnings"] if each not in lead["warnings"])
    lines += (f"warning: {format_cell(each)}" for each in warnings)
    # A lead's run cannot warn of the work that a child has saved only after a cancel.
    if child["unapplied"] and not any(each.endswith(child["session_id"]) for each in lead["warnings"]):
        lines.append(f"its work was not applied; get it with: oah session apply --unapplied {child['session_id']}")
    for line in lines:
        click.echo(f"[{child['name']}] {line}", err=True)


def _describe_total(runs: list[documents.Run]) -> str:
    usages = [cast("dict[str, Any]", run["usage"]) for run in runs]
    total = {name: sum(each.get(name) or 0 for each in usages) or None for name in set().union(*usages)}
    return describe_usage(cast("documents.Usage", total))
