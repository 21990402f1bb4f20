"""Checks that a worker must pass before it registers, so that a misconfigured one fails no runs."""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from pathlib import Path

from oah.errors import OahError, Unavailable
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock
from oah.ports.terminal import AgentHost, SpawnSpec

_DEADLINE_SECONDS = 60
_SPAWN_HINT = (
    "running agents under another uid needs root with the capabilities SETUID, SETGID, KILL, CHOWN, FOWNER and "
    "DAC_OVERRIDE, and a data directory that the uid can reach"
)


@dataclass(slots=True, kw_only=True)
class Preflight:
    """Starts a process in `directory` as an agent is started, and writes to `blobs` if given.

    `failure` describes the last failed check for the readiness probe.
    """

    host: AgentHost
    clock: Clock
    worker_id: str
    directory: Path
    uid: int | None
    gid: int | None
    blobs: Blobs | None = None
    failure: str | None = None

    def __call__(self) -> None:
        """Run the checks. Raises Unavailable."""
        try:
            self._check_spawn()
            if self.blobs is not None:
                check_blobs(self.blobs)
        except Unavailable as error:
            self.failure = error.message
            raise
        self.failure = None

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
