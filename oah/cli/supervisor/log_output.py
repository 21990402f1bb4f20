"""Merge child output, report child exits and count shutdown signals for a supervisor."""

import itertools
import signal
import threading
import time
from types import FrameType

import click

from oah.cli.display.colour import choose_colour
from oah.cli.supervisor.stack import ChildExit, LocalStack, describe_exit
lazy from oah.cli.supervisor.worker_process import WorkerProcess

_COLOURS = ("cyan", "green", "yellow", "magenta", "blue", "bright_cyan", "bright_green", "bright_yellow")


class LogOutput:
    """Thread-safe printer that prefixes each line with the child's coloured name."""

    def __init__(self, *, names: tuple[str, ...]) -> None:
        self._width = max(len(name) for name in names)
        self._colours = itertools.cycle(_COLOURS)
        self._colour = dict(zip(names, self._colours, strict=False))
        self._lock = threading.Lock()

    def __call__(self, name: str, line: str) -> None:
        """Print one line of a child's output."""
        with self._lock:
            if name not in self._colour:
                self._colour[name] = next(self._colours)
            prefix = click.style(f"{name.ljust(self._width)} | ", fg=self._colour[name])
            click.echo(prefix + line, color=choose_colour())

    def log(self, text: str, *, bold: bool = False) -> None:
        """Print a message from the supervisor."""
        prefix = click.style(f"{'up'.ljust(self._width)} | ", bold=True)
        with self._lock:
            click.echo(prefix + (click.style(text, bold=True) if bold else text), color=choose_colour())


class InterruptCounter:
    """Count SIGINT and SIGTERM signals for a supervisor loop that polls.

    The handler must take no lock, because it runs in the main thread, which may already hold that lock.
    """

    def __init__(self) -> None:
        self.count = 0

    def install(self) -> None:
        """Install the signal handlers. Must be called from the main thread."""
        signal.signal(signal.SIGINT, self._handle_signal)
        signal.signal(signal.SIGTERM, self._handle_signal)

    def _handle_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.count += 1

    def wait(self, seconds: float) -> None:
        """Sleep for one polling interval, unless a signal has already arrived."""
        if not self.count:
            time.sleep(seconds)


def report_child_exit(child_exit: ChildExit, lines: LogOutput) -> None:
    """Report a child's exit, with its last output lines if it keeps exiting."""
    lines.log(
        f"{child_exit.name} ended with {describe_exit(child_exit.exit_code)}; "
        f"restarting in {child_exit.restart_in:g} s"
        + (f" ({child_exit.in_a_row} consecutive exits)" if child_exit.in_a_row > 1 else "")
    )
    if child_exit.in_a_row > 1:
        lines.log(f"last output of {child_exit.name}:")
        for line in child_exit.last_lines[-15:]:
            lines(child_exit.name, f"  {line}")


def stop_stack(
    stack: LocalStack,
    lines: LogOutput,
    interrupts: InterruptCounter,
    *,
    grace: float,
    session_worker: WorkerProcess | None = None,
) -> None:
    """Stop all children. A further signal skips the grace period."""
    seen = max(1, interrupts.count)
    lines.log("stopping: " + ", ".join(stack.running()))
    stack.terminate()
    if session_worker is not None:
        session_worker.stop(grace=grace, hurry=lambda: interrupts.count > seen)
    killed = stack.wait_stopped(grace=grace, hurry=lambda: interrupts.count > seen)
    if killed:
        lines.log("killed after the grace period: " + ", ".join(killed))
    lines.log("stopped")
