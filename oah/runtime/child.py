"""Supervise a child process, restarting it when it exits.

The child inherits the read end of a pipe whose write end only the parent holds. It exits on EOF, so it never outlives
the parent. It is started with exec and so is unaffected by the parent's threads. It has its own process session, so
Ctrl-C reaches only the parent, which controls the shutdown order.
"""

import logging
import os
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta

from oah.ports.clock import Clock
from oah.runtime.component import ThreadComponent
from oah.runtime.loop import Backoff

log = logging.getLogger(__name__)

STABLE_UPTIME = timedelta(seconds=30)
"""Uptime after which a child's restart backoff is reset."""
RESTART_BACKOFF = Backoff(first=timedelta(milliseconds=500), cap=timedelta(seconds=15))
NEEDED_POLL_SECONDS = 0.5


class ChildProcess(ThreadComponent):
    """Component that keeps one child process running.

    `command` builds the argument list from the pipe's file descriptor. The child inherits stdout and stderr. Its
    first start waits until `needed` returns true.
    """

    def __init__(
        self,
        name: str,
        command: Callable[[int], Sequence[str]],
        *,
        env: Callable[[], Mapping[str, str]],
        clock: Clock,
        backoff: Backoff = RESTART_BACKOFF,
        needed: Callable[[], bool] = lambda: True,
    ) -> None:
        super().__init__(name)
        self._command = command
        self._env = env
        self._clock = clock
        self._backoff = backoff
        self._needed = needed
        self._process_lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._kill_timer: threading.Timer | None = None
        self.starts = 0

    @property
    def pid(self) -> int | None:
        """PID of the current or most recent child."""
        process = self._process
        return None if process is None else process.pid

    def run(self) -> None:
        """Run the child, restarting it with backoff until stopped."""
        self.mark_started()
        while not (self.stopping.is_set() or self._needed()):
            self.stopping.wait(NEEDED_POLL_SECONDS)
        consecutive_exits = 0
        while not self.stopping.is_set():
            started_at = self._clock.monotonic()
            code = self._run_child()
            if self.stopping.is_set():
                break
            uptime = self._clock.monotonic() - started_at
            consecutive_exits = 1 if uptime >= STABLE_UPTIME.total_seconds() else consecutive_exits + 1
            pause = self._backoff.delay(failures=consecutive_exits, chance=0)
            log.warning(
                "child exited; restarting it", extra={"child": self.name, "code": code, "in": pause.total_seconds()}
            )
            self.stopping.wait(pause.total_seconds())
        if self._kill_timer is not None:
            self._kill_timer.cancel()

    def interrupt(self) -> None:
        """Send SIGTERM, then SIGKILL once the grace period ends."""
        with self._process_lock:
            process = self._process
            if process is None or process.poll() is not None:
                return
            if self._kill_timer is not None:
                self._kill_timer.cancel()
            if self.grace <= timedelta(0):
                process.kill()
                return
            process.terminate()
            self._kill_timer = threading.Timer(self.grace.total_seconds(), self._kill, args=(process,))
            self._kill_timer.daemon = True
            self._kill_timer.start()

    def _run_child(self) -> int | None:
        """Start the child and return its exit code, or None if it was not started."""
        read_fd, write_fd = os.pipe()
        try:
            with self._process_lock:
                if self.stopping.is_set():
                    return None
                process = self._process = subprocess.Popen(
                    list(self._command(read_fd)),
                    stdin=subprocess.DEVNULL,
                    env=dict(self._env()),
                    start_new_session=True,
                    pass_fds=(read_fd,),
                )
                self.starts += 1
            log.info("child started", extra={"child": self.name, "pid": process.pid})
            return process.wait()
        except OSError as error:
            log.error("child cannot be started: %s", error, extra={"child": self.name})
            return None
        finally:
            os.close(read_fd)
            os.close(write_fd)

    def _kill(self, process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError):
            process.kill()
