"""Start, signal and reap supervised processes, and collect their output.

Each child has its own process session, so Ctrl-C reaches only the supervisor. Children exit when the supervisor dies
(see `oah.cli.child`). The restart policy is in `oah.cli.supervisor.stack`.
"""

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import Signals
from typing import IO, Protocol

LAST_LINES = 40
"""Number of output lines kept for reporting a child's exit."""

type LineSink = Callable[[str, str], None]
"""Callback that receives a child's name and one output line. Called from reader threads."""


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """A child's display name, `oah` arguments and complete environment."""

    name: str
    command: Sequence[str]
    env: Mapping[str, str]


class ProcessHandle(Protocol):
    """The subset of `subprocess.Popen` that the supervisor uses."""

    @property
    def pid(self) -> int: ...
    @property
    def stdout(self) -> IO[bytes] | None: ...
    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, sig: int, /) -> None: ...


class ProcessStarter(Protocol):
    """Starts `oah.cli.child` in a new process session with piped output.

    The child must inherit and watch the `lifeline` descriptor. The caller closes its own copy.
    """

    def __call__(self, words: Sequence[str], *, lifeline: int, env: Mapping[str, str], cwd: Path) -> ProcessHandle: ...


def spawn_child(words: Sequence[str], *, lifeline: int, env: Mapping[str, str], cwd: Path) -> subprocess.Popen[bytes]:
    """Start a child in a new interpreter. Raises `OSError` on failure."""
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "oah.cli.child", str(lifeline), *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=dict(env),
        cwd=cwd,
        start_new_session=True,
        pass_fds=(lifeline,),
    )


class SupervisedProcess:
    """A restartable child process with an output reader thread. Not thread-safe."""

    def __init__(self, spec: ChildSpec, *, sink: LineSink, cwd: Path, starter: ProcessStarter = spawn_child) -> None:
        self.spec = spec
        self.starts = 0
        self.started_at = 0.0
        """Monotonic time of the latest start."""
        self.last_lines: deque[str] = deque(maxlen=LAST_LINES)
        self._sink = sink
        self._cwd = cwd
        self._starter = starter
        self._process: ProcessHandle | None = None
        self._lifeline: int | None = None
        self._reader: threading.Thread | None = None

    @property
    def name(self) -> str:
        """The child's display name."""
        return self.spec.name

    @property
    def pid(self) -> int | None:
        """The latest process ID, or None if the child was never started."""
        return self._process.pid if self._process is not None else None

    @property
    def exit_code(self) -> int | None:
        """The exit code (negative for a signal), or None if running or never started. Reaps the process."""
        return self._process.poll() if self._process is not None else None

    @property
    def running(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Start or restart the process. It must not be running."""
        assert not self.running, f"{self.name} is already running"
        self._drop_lifeline()
        self.last_lines.clear()
        watched, self._lifeline = os.pipe()
        environment = {**self.spec.env, "PYTHONUNBUFFERED": "1"}
        try:
            self._process = self._starter(self.spec.command, lifeline=watched, env=environment, cwd=self._cwd)
        finally:
            os.close(watched)
        self.starts += 1
        self.started_at = time.monotonic()
        self._reader = threading.Thread(
            target=self._read_output, args=(self._process,), name=f"output-{self.name}", daemon=True
        )
        self._reader.start()

    def _read_output(self, process: ProcessHandle) -> None:
        assert process.stdout is not None
        with process.stdout as lines:
            for raw in lines:
                line = raw.decode("utf-8", "replace").rstrip("\r\n")
                self.last_lines.append(line)
                self._sink(self.name, line)

    def send(self, data: bytes) -> None:
        """Write to the lifeline pipe of a child that expects it. The data is dropped if the child has exited."""
        assert self._lifeline is not None
        with contextlib.suppress(BrokenPipeError), open(self._lifeline, "wb", closefd=False) as pipe:
            pipe.write(data)

    def signal(self, number: Signals) -> None:
        """Signal the process but not its group, because agents are shut down separately."""
        if self._process is not None and self._process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    def wait(self, timeout: float) -> int | None:
        """Return the exit code, or None if the process is still running after `timeout` seconds."""
        if self._process is None:
            return None
        try:
            code = self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            return None
        if self._reader is not None:
            # A grandchild may keep the pipe open, so wait only long enough to read the child's own output.
            self._reader.join(timeout=0.5)
        return code

    def close(self) -> None:
        """Close the lifeline pipe, which makes a running child exit."""
        self._drop_lifeline()

    def _drop_lifeline(self) -> None:
        if self._lifeline is not None:
            os.close(self._lifeline)
            self._lifeline = None
