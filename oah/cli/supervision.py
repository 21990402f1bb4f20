"""Supervising children in a terminal: their lines merged, deaths told, signals counted."""

from __future__ import annotations

import itertools
import signal
import threading
from typing import TYPE_CHECKING

import click

from oah.cli.fleet import ChildExit, LocalStack, describe_exit

if TYPE_CHECKING:
    from types import FrameType

_COLOURS = ("cyan", "green", "yellow", "magenta", "blue", "bright_cyan", "bright_green", "bright_yellow")


class LogOutput:
    """Prints lines of many children, one at a time, each with its coloured name."""

    def __init__(self, *, names: tuple[str, ...]) -> None:
        self._width = max(len(name) for name in names)
        self._colours = itertools.cycle(_COLOURS)
        self._colour = dict(zip(names, self._colours, strict=False))
        self._lock = threading.Lock()

    def __call__(self, name: str, line: str) -> None:
        """One line of a child."""
        with self._lock:
            if name not in self._colour:
                self._colour[name] = next(self._colours)
            prefix = click.style(f"{name.ljust(self._width)} | ", fg=self._colour[name])
            click.echo(prefix + line)

    def log(self, text: str, *, bold: bool = False) -> None:
        """A line of the supervisor's own."""
        prefix = click.style(f"{'up'.ljust(self._width)} | ", bold=True)
        with self._lock:
            click.echo(prefix + (click.style(text, bold=True) if bold else text))


class InterruptCounter:
    """Counts SIGINT and SIGTERM and wakes whoever waits."""

    def __init__(self) -> None:
        self.count = 0
        self._signalled = threading.Event()

    def install(self) -> None:
        """Take both signals; from the main thread."""
        signal.signal(signal.SIGINT, self._handle_signal)
        signal.signal(signal.SIGTERM, self._handle_signal)

    def _handle_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.count += 1
        self._signalled.set()

    def wait(self, seconds: float) -> None:
        """Wait, but not beyond the first signal."""
        self._signalled.wait(seconds)


def report_child_exit(child_exit: ChildExit, lines: LogOutput) -> None:
    """A death, and the last lines of one that dies again and again."""
    lines.log(
        f"{child_exit.name} ended with {describe_exit(child_exit.exit_code)}; starting it again in {child_exit.restart_in:g} s"
        + (f" (death {child_exit.in_a_row} in a row)" if child_exit.in_a_row > 1 else "")
    )
    if child_exit.in_a_row > 1:
        lines.log(f"its last lines, once more ({len(child_exit.last_lines)}):")
        for line in child_exit.last_lines[-15:]:
            lines(child_exit.name, f"  {line}")


def stop_stack(stack: LocalStack, lines: LogOutput, interrupts: InterruptCounter, *, grace: float) -> None:
    """End all, at once when asked once more."""
    seen = max(1, interrupts.count)
    lines.log("stopping: " + ", ".join(stack.running()))
    killed = stack.stop(grace=grace, hurry=lambda: interrupts.count > seen)
    if killed:
        lines.log("had to be killed: " + ", ".join(killed))
    lines.log("stopped")
