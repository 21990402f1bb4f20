"""Display the demo's progress and final summary."""

import time
from collections.abc import Iterator
from datetime import datetime
from statistics import median
from typing import Any, TextIO

import click
lazy from rich.console import Console, Group, RenderableType
lazy from rich.live import Live
lazy from rich.table import Table
lazy from rich.text import Text

lazy from oah.cli.demo.state import DemoState

_MARKS = {
    "queued": ("·", "yellow"),
    "running": ("▶", "cyan"),
    "waiting_tool": ("…", "cyan"),
    "completed": ("✔", "green"),
    "failed": ("✘", "red"),
    "cancelled": ("⊘", "magenta"),
    "timed_out": ("⌛", "red"),
}
_PLAIN_INTERVAL_SECONDS = 2.0
_MAX_MESSAGES = 6
_NOW_WIDTH = 34


class DemoDisplay:
    """Context manager that shows a live table on a terminal, or plain lines otherwise."""

    def __init__(self, out: TextIO) -> None:
        self._console = Console(file=out)
        self._live: Any = None
        self._messages: list[str] = []
        self._started_at = time.monotonic()
        self._last_plain = 0.0
        self._last_counts = ""

    def __enter__(self) -> DemoDisplay:
        if self._console.is_terminal:
            self._live = Live(console=self._console, refresh_per_second=8)
            self._live.__enter__()
        return self

    def __exit__(self, *exc: Any) -> None:
        if self._live is not None:
            self._live.__exit__(*exc)

    def show(self, state: DemoState, message: str | None) -> None:
        """Display the current state, adding `message` to the log if given."""
        elapsed = time.monotonic() - self._started_at
        if message is not None:
            self._messages = [*self._messages, f"{elapsed:5.1f} s  {message}"][-_MAX_MESSAGES:]
        if self._live is not None:
            self._live.update(self._render(state))
        else:
            self._print_plain(state, message, elapsed)

    def _print_plain(self, state: DemoState, message: str | None, elapsed: float) -> None:
        if message is not None:
            click.echo(f"{elapsed:5.1f} s  {message}")
            return
        counts = ", ".join(f"{number} {status}" for status, number in sorted(state.counts().items()))
        if counts != self._last_counts and elapsed - self._last_plain >= _PLAIN_INTERVAL_SECONDS:
            self._last_counts, self._last_plain = counts, elapsed
            click.echo(f"{elapsed:5.1f} s  {counts}")

    def _render(self, state: DemoState) -> RenderableType:
        table = Table(title="sessions and their queues", title_justify="left", expand=False)
        for head, width in (("session", 8), ("agent", 6), ("runs", 12), ("now", _NOW_WIDTH), ("worker", 8)):
            table.add_column(head, no_wrap=True, min_width=width)
        for session, agent in state.sessions.items():
            runs = sorted((r for r in state.seen.values() if r["session_id"] == session), key=lambda r: r["position"])
            marks = Text()
            for run in runs:
                mark, colour = _MARKS.get(run["status"], ("?", "white"))
                marks.append(f"{mark}{run['attempt'] if run['attempt'] > 1 else ''} ", style=colour)
            active = next((r for r in runs if r["status"] == "running"), None)
            now = str(active["input"])[:_NOW_WIDTH] if active else ""
            worker = (active.get("worker_id") or "" if active else "").rpartition(".")[0]
            table.add_row(session[-8:], agent, marks, Text(now), worker)
        return Group(table, Text("\n".join(self._messages)))


def format_summary(state: DemoState, *, elapsed: float) -> Iterator[str]:
    """Yield summary lines with run counts, wait times and the location of the recordings."""
    counts = state.counts()
    yield ""
    yield f"{len(state.runs)} runs in {len(state.sessions)} sessions: " + (
        ", ".join(f"{number} {status}" for status, number in sorted(counts.items())) or "no status available"
    )
    waits = sorted(_wait_seconds(run) for run in state.seen.values() if run.get("started_at"))
    if waits:
        yield f"queue wait: median {median(waits):.2f} s, longest {waits[-1]:.2f} s"
    recovered = [run for run in state.seen.values() if run["attempt"] > 1]
    if state.killed_worker is not None:
        after = f"{state.recovered_after:.1f} s" if state.recovered_after is not None else "never"
        yield f"{state.killed_worker} was killed; {len(recovered)} run(s) recovered, the target run after {after}"
    casts = sorted((state.data_dir / "blobs").rglob("*.cast"))
    yield f"recordings: {len(casts)} in {state.data_dir}"
    best = [cast for cast in casts if state.victim in str(cast)] or casts
    if best:
        yield f"play one:   asciinema play {best[-1]}"
    yield f"kept:       {state.data_dir}"
    yield f"took {elapsed:.0f} s"


def _wait_seconds(run: Any) -> float:
    """Return the seconds between a run's creation and its latest start."""
    return max(
        0.0, (datetime.fromisoformat(run["started_at"]) - datetime.fromisoformat(run["created_at"])).total_seconds()
    )
