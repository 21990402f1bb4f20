"""Check that this worker can complete runs: before it registers, periodically, and after a failed launch.

While a check fails, the worker is not ready and claims nothing, so runs wait or go elsewhere instead of failing.
"""

import contextlib
import logging
import secrets
import tempfile
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

from oah.core.model.fleet.worker import WorkerCheck
from oah.errors import OahError, Unavailable
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock
from oah.ports.telemetry import NullTelemetry, Telemetry
from oah.ports.terminal import AgentHost, SpawnSpec
from oah.worker.key_check import KeyCheck

log = logging.getLogger(__name__)

_DEADLINE_SECONDS = 60
_RETRY_INTERVAL = timedelta(seconds=2)
_SPAWN_HINT = (
    "running agents under another uid needs root with the capabilities SETUID, SETGID, KILL, CHOWN, FOWNER and "
    "DAC_OVERRIDE, and a data directory that the uid can reach"
)


@dataclass(slots=True, kw_only=True)
class Preflight:
    """Checks that the worker can start a process like an agent, and write to its directories and the blob store.

    The test process runs in `directory`, and `writable` lists the directories to check. Thread-safe.
    """

    host: AgentHost
    clock: Clock
    worker_id: str
    directory: Path
    uid: int | None
    gid: int | None
    interval: timedelta
    writable: tuple[Path, ...] = ()
    blobs: Blobs | None = None
    keys: KeyCheck | None = None
    telemetry: Telemetry = field(default_factory=NullTelemetry)
    failures: Mapping[WorkerCheck, Unavailable] = field(default_factory=dict, init=False)
    blob_failures: int = field(default=0, init=False)
    """How often the check of the blob store has failed."""
    _found: Mapping[WorkerCheck, Unavailable] = field(default_factory=dict, init=False)
    """The failures of the last check, without any that `suspect_blobs` has added since."""
    _blobs_failed_at: float | None = field(default=None, init=False)
    _checked_at: float = field(default=0.0, init=False)
    _callbacks: list[Callable[[], None]] = field(default_factory=list, init=False)
    _lock: threading.Lock = field(default_factory=threading.Lock, init=False)
    _record_lock: threading.RLock = field(default_factory=threading.RLock, init=False)

    def __call__(self) -> None:
        """Run the checks. Raises Unavailable."""
        for error in self.check().values():
            raise error

    def add_change_callback(self, callback: Callable[[], None]) -> None:
        """Call `callback`, in the checking thread, whenever the set of failed checks changes."""
        self._callbacks.append(callback)

    def check_if_due(self) -> timedelta:
        """Run the checks if their last result is too old, and return the time until the next call."""
        if self._time_until_due() <= timedelta(0):
            # A spawn that times out restarts the PTY host, which kills its agents. A routine check therefore skips the
            # spawn while agents are alive, unless that check is already failing.
            self.check(spawn=WorkerCheck.SPAWN in self.failures or not self.host.live_agent_ids())
        return self._time_until_due()

    def suspect_blobs(self, error: Unavailable) -> None:
        """Mark the blob store as failing after a request to it failed, which stops claims until the next check.

        This does not wait for a check in progress.
        """
        with self._record_lock:
            self._record({WorkerCheck.BLOBS: error, **self.failures})

    def confirm_blob_outage(self, error: Unavailable) -> bool:
        """Stop claims after a failed blob request, run the checks, and return whether the blob store still fails."""
        self.suspect_blobs(error)
        return WorkerCheck.BLOBS in self.check(spawn=WorkerCheck.SPAWN in self.failures)

    def have_peers_checked_blobs(self) -> bool:
        """Return whether the blob store has failed for so long that all workers have checked it since."""
        since = self._blobs_failed_at
        return since is not None and self.clock.monotonic() - since > 2 * self.interval.total_seconds()

    def check(self, *, spawn: bool = True) -> Mapping[WorkerCheck, Unavailable]:
        """Run the checks and return those that fail."""
        checks = {WorkerCheck.SPAWN: self._check_spawn} if spawn else {}
        checks |= {WorkerCheck.FILES: self._check_files, WorkerCheck.BLOBS: self._check_blobs}
        if self.keys is not None:
            checks[WorkerCheck.SECRETS] = self.keys
        requested_at = self.clock.monotonic()
        with self._lock:
            # Reuse a failure found while this thread waited for the lock, so that each slot does not repeat a timeout.
            if self._found and self._checked_at > requested_at:
                return self._found
            failures = {}
            for name, check in checks.items():
                try:
                    check()
                except Unavailable as error:
                    failures[name] = error
            self.blob_failures += WorkerCheck.BLOBS in failures
            with self._record_lock:
                self._found = failures
                self._checked_at = self.clock.monotonic()
                self._record(failures)
        return failures

    def _time_until_due(self) -> timedelta:
        interval = min(self.interval, _RETRY_INTERVAL) if self.failures else self.interval
        return interval - timedelta(seconds=self.clock.monotonic() - self._checked_at)

    def _record(self, failures: Mapping[WorkerCheck, Unavailable]) -> None:
        before, self.failures = self.failures, failures
        if WorkerCheck.BLOBS not in failures:
            self._blobs_failed_at = None
        elif self._blobs_failed_at is None:
            self._blobs_failed_at = self.clock.monotonic()
        for name in WorkerCheck:
            self.telemetry.gauge("oah_worker_check_failed", int(name in failures), check=str(name))
        if before.keys() == failures.keys():
            return
        if failures:
            log.error("accepting no runs: %s", "; ".join(map(str, failures.values())))
        else:
            log.info("all checks pass again")
        for callback in self._callbacks:
            callback()

    def _check_files(self) -> None:
        for directory in self.writable:
            try:
                # A missing directory is created by the first run that needs it.
                with contextlib.suppress(FileNotFoundError), tempfile.TemporaryFile(dir=directory) as file:
                    file.write(b"probe")
            except OSError as error:
                raise Unavailable(f"cannot write to {directory}: {error.strerror}", code="home_unavailable") from error

    def _check_blobs(self) -> None:
        if self.blobs is not None:
            check_blobs(self.blobs)

    def _check_spawn(self) -> None:
        spec = SpawnSpec(
            agent_id=f"preflight.{secrets.token_hex(6)}",
            argv=("/bin/sh", "-c", ":"),
            env={},
            cwd=str(self.directory),
            session_id="preflight",
            run_id="preflight",
            attempt=1,
            worker_id=self.worker_id,
            deadline_boottime=self.clock.boottime() + _DEADLINE_SECONDS,
            uid=self.uid,
            gid=self.gid,
        )
        try:
            process = self.host.spawn(spec)
        except OahError as error:
            hint = error.hint if self.uid is None else _SPAWN_HINT
            raise Unavailable(f"cannot start agents: {error.message}", code="spawn_failed", hint=hint) from error
        except OSError as error:
            raise Unavailable(f"cannot start agents: {error}", code="spawn_failed") from error
        self.host.kill(spec.agent_id)
        process.terminal.close()


def check_blobs(blobs: Blobs) -> None:
    """Write, read and delete a blob. Raises Unavailable."""
    key = f"probe-{secrets.token_hex(8)}"
    blobs.put(key, b"probe")
    try:
        if blobs.get(key) != b"probe":
            raise Unavailable("the blob store did not return what was written", code="blobs_unavailable")
    finally:
        blobs.delete(key)
