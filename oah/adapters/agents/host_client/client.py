"""Worker-side client of the PTY host: spawn and kill agents, extend deadlines and recover from host failure.

The worker is a child subreaper and knows each agent's PID, start time and tag, so it can kill every tree without the
host. It reaps orphans only by PID, because waiting for any child would consume the exit status of its other children.
"""

import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.agents.host import libc
from oah.adapters.agents.host.sandbox.process_list import reap_inits
from oah.adapters.agents.host.tree import TAG_BLOCK, Scanner, Tree, kill_round, read_process
from oah.adapters.agents.host_client import orphan_cleanup
from oah.adapters.agents.host_client.connection import Connection, boottime
from oah.adapters.agents.host_client.oom import prefer_as_oom_victim
from oah.adapters.agents.host_client.process import PtyProcess
from oah.adapters.agents.host_client.resource_monitor import ProcResourceMonitor
from oah.adapters.agents.host_client.spawn_request import build_spawn_error, build_spawn_request
from oah.adapters.agents.terminal.io import BUFFER_BYTES, PtyTerminal, TerminalReader
from oah.core.model.fleet.resources import UNLIMITED, ResourceLimits
from oah.errors import AgentError, Unavailable
from oah.ports.terminal import UNKILLABLE_AFTER, ExitCause, ExitNotice, HostLost, SpawnSpec, SweepReport

SPAWN_SECONDS = 15.0
_POLL_SECONDS = 0.02
_ROOT_SHARE_OF_GRACE = 0.2
"""The part of a grace period that remains for the root process if its descendants do not exit."""
_DEADLINES_PER_MESSAGE = 500
_RESTART_PAUSES = (0.0, 0.2, 0.5, 1.0, 2.0, 5.0)

_log = logging.getLogger(__name__)


class PtyHostClient:
    """`AgentHost` backed by a PTY host process.

    `margin` is one sixth of the lease duration. `state_dir` must be inside the directory locked for this worker name.
    With `kills_worker`, the host kills this process if it freezes.
    """

    def __init__(
        self,
        *,
        state_dir: Path,
        worker_id: str,
        margin: timedelta,
        deadman_enabled: bool = True,
        kills_worker: bool = False,
        buffer_bytes: int = BUFFER_BYTES,
        limits: ResourceLimits = UNLIMITED,
    ) -> None:
        self.resources = ProcResourceMonitor(limits, lambda agent_id: self.kill(agent_id, timeout=timedelta(0)))
        self._state_dir = state_dir
        self._margin = margin.total_seconds()
        self._enabled = deadman_enabled
        self._kills_worker = kills_worker
        self._buffer_bytes = buffer_bytes
        self._incarnation = orphan_cleanup.ProcessJournal(state_dir, worker_id)
        self._lock = threading.Lock()
        self._processes: dict[str, PtyProcess] = {}
        self._pending_spawns: set[str] = set()
        self._network_closers: dict[str, Callable[[], None]] = {}
        self._spawned = 0
        self._deadlines: dict[str, float] = {}
        self._connection: Connection | None = None
        self._reader = TerminalReader()
        # Behind many busy terminals, acknowledgements would be read so late that the host would count as lost.
        self._host_reader = TerminalReader("host-messages")
        self._on_lost: Callable[[HostLost], None] = lambda _: None
        self._on_frozen: Callable[[], None] = lambda: None
        self._connecting = threading.Lock()
        self._stopping = threading.Event()
        if not deadman_enabled and os.environ.get("OAH_TESTING_DEADMAN_OFF") != "1":
            raise Unavailable(
                "the deadman can only be disarmed with OAH_TESTING_DEADMAN_OFF=1", code="deadman_required"
            )

    # Lifecycle

    def sweep(self) -> SweepReport:
        return orphan_cleanup.sweep(self._state_dir, limit_seconds=UNKILLABLE_AFTER.total_seconds())

    def start(
        self,
        on_lost: Callable[[HostLost], None] | None = None,
        on_frozen: Callable[[], None] | None = None,
    ) -> None:
        self._on_lost = on_lost or self._on_lost
        self._on_frozen = on_frozen or self._on_frozen
        libc.prctl(libc.PR_SET_CHILD_SUBREAPER, 1)
        self._incarnation.begin()
        self._reader.start()
        self._host_reader.start()
        threading.Thread(target=self.resources.run, args=(self._stopping,), name="resources", daemon=True).start()
        self._connect()

    def _connect(self) -> None:
        connection = Connection(
            margin_seconds=self._margin,
            deadman_enabled=self._enabled,
            kills_worker=self._kills_worker,
            reader=self._host_reader,
            on_message=self._handle_message,
            on_gone=self._start_recovery,
        )
        self._incarnation.record("host", connection.pid)
        self._connection = connection
        connection.open()
        if not self._enabled:
            _log.critical("THE DEADMAN IS OFF: agents can outlive their leases; use this only in tests")

    def stop(self) -> bool:
        first = not self._stopping.is_set()
        self._stopping.set()
        with self._connecting:
            connection = self._connection
        if first and connection is not None and not connection.gone:
            try:
                connection.send("stop")
            except Unavailable:
                _log.warning("cannot send the stop request to the PTY host; killing its agents from the worker")
            else:
                connection.wait(UNKILLABLE_AFTER.total_seconds() + 5)
            connection.mark_lost("the worker is stopping")
        if connection is not None:
            connection.recovered.wait(UNKILLABLE_AFTER.total_seconds() + 5)
        if first:
            self._host_reader.stop()
            self._reader.stop()
        empty = not self.live_agent_ids()
        if empty:
            self._incarnation.end()
        return empty

    def abandon(self, reason: str) -> None:
        connection = self._connection
        if connection is not None:
            connection.mark_lost(reason)

    @property
    def host_pid(self) -> int:
        """The PID of the host process, or 0 if none is running."""
        connection = self._connection
        return 0 if connection is None or connection.gone else connection.pid

    # Spawning

    def spawn(self, spec: SpawnSpec) -> PtyProcess:
        with self._lock:
            if spec.agent_id in self._processes:
                raise AgentError(f"agent {spec.agent_id} already exists", code="spawn_failed")
            tag = self._next_tag()
        connection = self._await_connected()
        known = self._deadlines.get(spec.agent_id, spec.deadline_boottime)
        spec = replace(spec, deadline_boottime=max(known, spec.deadline_boottime))
        with self._lock:
            self._pending_spawns.add(spec.agent_id)
        try:
            process = self._spawn(connection, spec, tag)
        finally:
            with self._lock:
                self._pending_spawns.discard(spec.agent_id)
        prefer_as_oom_victim(process.pid)
        self._incarnation.record("agent", process.pid)
        return process

    def _next_tag(self) -> int:
        """Return an unused tag, the number that marks one agent's processes. Each worker has its own range of tags."""
        tags_in_use = {process.tree.tag for process in self._processes.values()}
        while True:
            self._spawned = self._spawned % (TAG_BLOCK - 1) + 1
            tag = self._incarnation.block + self._spawned
            if tag not in tags_in_use:
                return tag

    def _register_process(self, spec: SpawnSpec, tag: int, answer: tuple[Any, ...], fds: list[int]) -> PtyProcess:
        """Register a spawned process. This runs in the reader thread, so it precedes the process's exit message."""
        if answer[0] == "refused":
            raise build_spawn_error(spec, str(answer[2]), int(answer[3]))
        terminal = PtyTerminal(fds[0], buffer_bytes=self._buffer_bytes, lossless=spec.lossless, mask=spec.mask)
        process = PtyProcess(spec.agent_id, Tree(answer[2], answer[3], tag), terminal)
        if spec.network is not None and fds[1:]:  # A child that was killed early has sent none.
            self._network_closers[spec.agent_id] = spec.network.serve(fds[1:])
        with self._lock:
            self._processes[spec.agent_id] = process
        self.resources.add(spec.session_id, spec.agent_id, process.tree)
        self._reader.add(terminal)
        return process

    def _spawn(self, connection: Connection, spec: SpawnSpec, tag: int) -> PtyProcess:
        request = build_spawn_request(spec, tag)
        future = connection.request(
            lambda answer, fds: self._register_process(spec, tag, answer, fds), "spawn", request
        )
        try:
            process: PtyProcess = future.result(SPAWN_SECONDS)
        except Unavailable, TimeoutError:
            connection.mark_lost("the PTY host did not respond to a spawn request")
            # The agent may already have been forked. Recovery must kill it before its session can move to another
            # worker.
            connection.recovered.wait(UNKILLABLE_AFTER.total_seconds())
            raise Unavailable("the PTY host was lost during a spawn", code="host_lost") from None
        return process

    def _await_connected(self) -> Connection:
        """Return the connection, waiting if the host is being restarted.

        Raises Unavailable `host_away` on timeout or shutdown, in which case nothing was spawned.
        """
        end = time.monotonic() + SPAWN_SECONDS
        while not self._stopping.wait(_POLL_SECONDS if self.host_pid == 0 else 0):
            try:
                return self._require_connection()
            except Unavailable:
                if time.monotonic() > end:
                    break
        raise Unavailable("the PTY host is not running", code="host_away")

    def _require_connection(self) -> Connection:
        connection = self._connection
        if connection is None or connection.gone or not connection.opened or self._stopping.is_set():
            raise Unavailable("the PTY host is not running", code="host_lost")
        return connection

    # Deadlines

    def extend(self, deadlines_boottime: Mapping[str, float]) -> None:
        self._cache_deadlines(deadlines_boottime)
        connection = self._connection
        if connection is not None:
            entries = list(deadlines_boottime.items())
            for first in range(0, max(len(entries), 1), _DEADLINES_PER_MESSAGE):
                connection.send_best_effort("extend", dict(entries[first : first + _DEADLINES_PER_MESSAGE]))

    def _cache_deadlines(self, deadlines: Mapping[str, float]) -> None:
        """Cache deadlines so that they also apply to agents that have not been spawned yet."""
        now = boottime()
        with self._lock:
            kept = {agent_id: deadline for agent_id, deadline in self._deadlines.items() if deadline > now}
            for agent_id, deadline in deadlines.items():
                kept[agent_id] = max(deadline, kept.get(agent_id, deadline))
            self._deadlines = kept

    def confirm_mark(self, *, begun_boottime: float) -> None:
        connection = self._connection
        if connection is not None:
            connection.send_best_effort("mark", begun_boottime)

    def responded_at(self) -> float:
        connection = self._connection
        return 0.0 if connection is None else connection.responded_at()

    # Signals and exits

    def signal(self, agent_id: str, signum: int) -> bool:
        process = self._processes.get(agent_id)
        if process is None or process.poll() is not None:
            return False
        group = process.terminal.foreground_group()
        try:
            future = self._require_connection().request(
                lambda answer, _: bool(answer[2]), "signal", agent_id, int(signum), group
            )
            return bool(future.result(SPAWN_SECONDS))
        except Unavailable, TimeoutError:
            return False

    def terminate(self, agent_id: str, grace: timedelta) -> None:
        process = self._processes.get(agent_id)
        if process is None:
            return
        end = time.monotonic() + grace.total_seconds()
        try:
            connection = self._require_connection()
            connection.send("terminate_descendants", agent_id)
            root_due = end - _ROOT_SHARE_OF_GRACE * grace.total_seconds()
            while time.monotonic() < root_due:
                count = connection.request(lambda answer, _: answer[2], "count_descendants", agent_id)
                if count.result(grace.total_seconds()) == 0:
                    break
                time.sleep(_POLL_SECONDS)
            connection.send("terminate_root", agent_id)
        except Unavailable, TimeoutError:
            return
        process.wait(timedelta(seconds=end - time.monotonic()))

    def kill(self, agent_id: str, *, timeout: timedelta = UNKILLABLE_AFTER) -> bool:
        process = self._processes.get(agent_id)
        if process is None:
            return True
        try:
            self._require_connection().send("kill", agent_id)
        except Unavailable:
            _log.warning("cannot ask the PTY host to kill agent %s: it is not running", agent_id)
        return process.wait_empty(timeout)

    def live_agent_ids(self) -> tuple[str, ...]:
        with self._lock:
            return (*self._processes, *(self._pending_spawns - self._processes.keys()))

    def _handle_message(self, message: tuple[Any, ...]) -> None:
        match message:
            case ("exit", agent_id, cause, status, empty, usage):
                self.resources.remove(agent_id, *usage)
                self._handle_exit(agent_id, ExitNotice(agent_id, ExitCause(cause), status, bool(empty)))
            case ("emptied", agent_id):
                self._handle_exit(agent_id, None)
            case ("frozen", _, late):
                _log.warning(
                    "the PTY host stalled for %.3f s and suspended all agents until their leases are confirmed in SQL",
                    late,
                )
                self._on_frozen()
            case ("thawed",):
                _log.warning("leases confirmed in SQL; resuming the suspended agents")
            case ("log", text):
                _log.critical("%s", text)
            case _:
                _log.error("unknown message from the PTY host: %r", message[:1])

    def _handle_exit(self, agent_id: str, notice: ExitNotice | None) -> None:
        process = self._processes.get(agent_id)
        if process is None:
            return
        if close_network := self._network_closers.pop(agent_id, None):
            close_network()
        if notice is None or notice.tree_empty:
            with self._lock:
                self._processes.pop(agent_id, None)
            self._incarnation.remove(process.pid)
        if notice is not None:
            process.terminal.fill_buffer()  # The last output precedes the notice, even if its reader is behind.
            process.mark_exited(notice)
        else:
            process.mark_empty()

    # Recovery from host loss

    def _start_recovery(self, connection: Connection, reason: str) -> None:
        with self._lock:
            recovery = threading.Thread(
                target=self._recover, args=(connection, reason), name="host-recovery", daemon=True
            )
            recovery.start()

    def _recover(self, connection: Connection, reason: str) -> None:
        if not self._stopping.is_set():
            _log.error("PTY host lost (%s): killing its agents from the worker", reason)
        connection.destroy()
        self._incarnation.remove(connection.pid)
        with self._lock:
            processes = list(self._processes.values())
        dead = self._kill_without_host(processes)
        for process in processes:
            notice = ExitNotice(process.agent_id, ExitCause.HOST_LOST, None, process in dead)
            self.resources.remove(process.agent_id)
            self._handle_exit(process.agent_id, notice)
        connection.recovered.set()
        if self._stopping.is_set():
            return
        self._restart()
        unkilled = tuple(process.agent_id for process in processes if process not in dead)
        self._on_lost(HostLost(reason, tuple(process.agent_id for process in processes), unkilled))

    def _kill_without_host(self, processes: list[PtyProcess]) -> list[PtyProcess]:
        """Kill all of this worker's process trees and return the agents confirmed dead.

        Scanning for the whole tag block also finds agents that were forked but never reported.
        """
        scanner = Scanner(os.getsid(0))
        trees = [process.tree for process in processes]
        trees.append(Tree(0, 0, self._incarnation.block, block=True))
        end = time.monotonic() + UNKILLABLE_AFTER.total_seconds()
        pause = 0.001
        while not all(tree.empty for tree in trees) and time.monotonic() < end:
            if kill_round(trees, scanner):
                time.sleep(pause)
                pause = min(pause * 2, 0.1)
            _reap_orphans(trees)
        while not reap_inits() and time.monotonic() < end:  # An init ends only after the rest of its namespace.
            time.sleep(0.01)
            _reap_orphans(trees)
        return [process for process in processes if process.tree.empty]

    def _restart(self) -> None:
        attempt = 0
        while not self._stopping.wait(_RESTART_PAUSES[min(attempt, len(_RESTART_PAUSES) - 1)]):
            attempt += 1
            try:
                with self._connecting:
                    if not self._stopping.is_set():
                        self._connect()
                return
            except Unavailable, OSError:
                _log.exception("the PTY host failed to start; retrying")


def _reap_orphans(trees: list[Tree]) -> None:
    """Reap, by PID, zombies that were reparented to the worker when the host died."""
    own = os.getpid()
    for tree in trees:
        for pid, start in tree.known.items():
            process = read_process(pid)
            if process is not None and process.start == start and process.ppid == own and process.state == "Z":
                try:
                    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)
                except ChildProcessError:
                    continue
