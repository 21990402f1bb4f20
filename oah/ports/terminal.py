"""Interfaces for agent terminals and the PTY host, the worker's child process that starts and kills agents.

The host's *deadman* is a timer that kills an agent at a deadline, unless the worker keeps extending that deadline.

Output buffers are bounded. A full buffer blocks the program in lossless mode, and otherwise drops its oldest bytes.
Writes must not block past their deadline. An agent's process tree must be dead by its deadline, and is reported dead
only after verification.

Process deadlines are CLOCK_BOOTTIME seconds, which advance during suspend. They are never sent to another machine.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import Protocol

from oah.core.parsing.secret_mask import RUN_KEY_MASK, SecretMask
from oah.ports.network import PrivateNetwork
from oah.ports.sandbox import Confinement

UNKILLABLE_AFTER = timedelta(seconds=30)
"""Time after which a process tree that survives being killed is reported as `agent_unkillable`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpawnSpec:
    """Parameters for starting a program in its own terminal.

    Attributes:
        agent_id: Unique ID of the process tree, at most 64 bytes. A warm agent keeps it across runs.
        env: The complete environment. Only the four OAH_* variables that tag the tree are added.
        deadline_boottime: When the deadman kills the tree, unless extended. Must be in the future.
        limits: Resource limits, named as in `oah/core/dialogue/config/home_and_limits.py`.
        lossless: Block the program while its output buffer is full, instead of dropping output.
        network: Replaces the host's network. It needs a confinement with namespaces.
    """

    agent_id: str
    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: str
    session_id: str
    run_id: str
    attempt: int
    worker_id: str
    deadline_boottime: float
    rows: int = 40
    cols: int = 100
    uid: int | None = None
    gid: int | None = None
    umask: int = 0o022
    limits: Mapping[str, int] = field(default_factory=dict)
    lossless: bool = False
    confinement: Confinement | None = None
    network: PrivateNetwork | None = None
    mask: SecretMask = RUN_KEY_MASK


class ExitCause(StrEnum):
    """Why an agent's root process ended."""

    EXITED = "exited"  # on its own or by an external signal
    KILLED = "killed"  # by `kill`, for a cancel, timeout or drain
    DEADLINE = "deadline"  # by the deadman; another worker may already own the session
    LATE = "late"  # by the deadman after a host stall, as SQL did not confirm ownership in time
    HOST_LOST = "host_lost"  # the host failed; the worker killed the tree


@dataclass(frozen=True, slots=True)
class ExitNotice:
    """The exit of an agent's root process. `status` is the raw waitpid status, or None if unavailable."""

    agent_id: str
    cause: ExitCause
    status: int | None
    tree_empty: bool

    @property
    def exit_code(self) -> int | None:
        """The exit code (0 to 255), -N for signal N, or None if unknown."""
        if self.status is None:
            return None
        signal = self.status & 0x7F
        return -signal if signal else (self.status >> 8) & 0xFF


class OutputSink(Protocol):
    """Receiver of all terminal output, such as a recording. Runs in the reader thread and must not block or raise."""

    def feed(self, data: bytes) -> None:
        """Receive the next chunk of output. Chunk boundaries are arbitrary."""


class Terminal(Protocol):
    """An agent's terminal. Safe for one reader, the slot thread, and any number of observers."""

    def read(self, size: int, timeout: timedelta | None) -> bytes | None:
        """Read up to `size` buffered bytes. Return None on timeout and b'' at EOF.

        A `timeout` of None waits indefinitely. EOF means that no process has the terminal open, not that the program
        has exited.
        """

    def write(self, data: bytes, timeout: timedelta) -> None:
        """Write all of `data` in chunks.

        Raises:
            AgentError: `agent_not_reading` on timeout. The message says how much was written.
            AgentError: `line_too_long` above 4095 bytes in canonical mode, where the kernel truncates lines.
            AgentError: `agent_gone`.
        """

    def resize(self, *, rows: int, cols: int) -> None:
        """Set the terminal size in the kernel and the recording."""

    def set_output_sink(self, sink: OutputSink | None) -> None:
        """Send all further output to `sink`, or stop doing so if it is None."""

    def is_canonical(self) -> bool:
        """Return whether the terminal is in canonical (line-buffered) mode."""

    def close(self) -> None:
        """Close the file descriptor. This stops no process, so kill the tree first. Idempotent."""

    @property
    def dropped(self) -> int:
        """Number of unread bytes dropped because the buffer overflowed."""

    @property
    def closed(self) -> bool:
        """Whether EOF was reached or `close` was called."""


class AgentProcess(Protocol):
    """A spawned agent: its terminal and its root process."""

    @property
    def agent_id(self) -> str: ...

    @property
    def pid(self) -> int: ...

    @property
    def terminal(self) -> Terminal: ...

    def poll(self) -> ExitNotice | None:
        """Return the root process's exit notice, or None if it is still running."""

    def wait(self, timeout: timedelta | None) -> ExitNotice | None:
        """Wait for the root process to exit. Return None on timeout."""


@dataclass(frozen=True, slots=True)
class SweepReport:
    """Result of killing processes left by earlier workers on this host. `left` lists the survivors."""

    incarnations: int = 0
    killed: int = 0
    left: tuple[int, ...] = ()

    @property
    def clean(self) -> bool:
        """Whether no process survived. The worker may claim sessions only if this is true."""
        return not self.left


@dataclass(frozen=True, slots=True)
class HostLost:
    """Notice that the PTY host failed, so the worker killed its agents and is replacing it.

    `unkilled` lists agents whose process trees could not be verified empty.
    """

    reason: str
    agent_ids: tuple[str, ...]
    unkilled: tuple[str, ...] = field(default=())


class AgentHost(Protocol):
    """The worker's thread-safe interface to the PTY host, its child process that starts and kills agents."""

    def sweep(self) -> SweepReport:
        """Kill processes left by earlier workers with this name on this host, and verify that they are gone.

        Call before `start`, while holding the worker's name lock.
        """

    def start(
        self,
        on_lost: Callable[[HostLost], None] | None = None,
        on_frozen: Callable[[], None] | None = None,
    ) -> None:
        """Start the host process and reader thread. Raises Unavailable on failure.

        `on_lost` runs in its own thread after each host failure, once the agents are killed and a new host is running.
        `on_frozen` runs in the reader thread when the deadman detects a stall and freezes all agents. It should trigger
        an immediate SQL liveness mark; without one, the agents are killed after three safety margins.
        """

    def stop(self) -> bool:
        """Kill all agents and stop the host. Return True if every process tree is verified empty. Idempotent."""

    def spawn(self, spec: SpawnSpec) -> AgentProcess:
        """Start a program and return once exec has succeeded. Blocks while a failed host is being replaced.

        Raises:
            AgentError: `program_not_found`, `spawn_failed` or `deadline_passed`.
            AgentError: `spawn_too_large` if the request exceeds 256 KiB or one string exceeds 128 KiB.
            Unavailable: `host_away` if no host is running. Nothing was started.
            Unavailable: `host_lost` if the host failed during the call. Anything it started is dead.
        """

    def extend(self, deadlines_boottime: Mapping[str, float]) -> None:
        """Extend kill deadlines by agent ID without blocking.

        Each deadline is the session's latest lease confirmation, plus the lease duration, minus the margin. Deadlines
        never move backward, and one set before a spawn applies to that spawn. An empty mapping still requests an
        acknowledgement.
        """

    def confirm_mark(self, *, begun_boottime: float) -> None:
        """Report that the worker has renewed its liveness mark, the timestamp in SQL that proves it owns its sessions.

        `begun_boottime` is when that write began. Agents frozen after a stall resume only if it began after the freeze.
        Does not block.
        """

    def responded_at(self) -> float:
        """Return the last CLOCK_BOOTTIME at which the host was known to work.

        Every message counts, because the host enforces its deadlines before each step. So does a message that the
        worker has yet to read. If the host does not respond to `extend`, the worker calls `abandon`.
        """

    def abandon(self, reason: str) -> None:
        """Treat the host as failed: kill it and its agents, then start a new one. Returns immediately."""

    def signal(self, agent_id: str, signum: int) -> bool:
        """Signal the terminal's foreground process group, or the root process if there is none.

        Returns False if the agent is unknown or has exited.
        """

    def terminate(self, agent_id: str, grace: timedelta) -> None:
        """Send SIGTERM to each of the agent's processes, and wait up to `grace` for their exit. Call `kill` next.

        The agent's deadline and a `kill` from another thread still take effect at once.
        """

    def kill(self, agent_id: str, *, timeout: timedelta = UNKILLABLE_AFTER) -> bool:
        """Kill the agent's process tree, and return True once it is verified empty. Idempotent.

        Returns False if processes remain after `timeout`. The caller must then hold the session and cordon the worker.
        """

    def live_agent_ids(self) -> tuple[str, ...]:
        """Return the IDs of agents whose process trees are not known to be empty."""
