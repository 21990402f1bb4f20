"""Serve the sessions of `oah exec` for `oah up`, a terminal or a script. They differ only in their lifetime.

The supervisor collects the demand, lets `decide` choose the pools, and gives them to the session worker. It keeps the
callers' grants, which every worker requests at each run.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from oah.cli.supervisor.control import Handover, read_token, request_grant
from oah.cli.supervisor.grants import Grants
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.stack import EXEC_LOCK_FILE
from oah.core.model.duty import Duty
from oah.core.policy.providers.grant import Grant
from oah.core.policy.sessions import supervision
from oah.core.policy.sessions.supervision import Demand, Ending, Exit, Forever, Lifetime, WhileUsed, WithCommand
from oah.errors import OahError, Unavailable
from oah.runtime.exec_records import ExecRecords
from oah.runtime.project_data import find_shared_git_dir

if TYPE_CHECKING:
    from oah.core import documents

_POLL_SECONDS = 1.0


class WorkerHost(Protocol):
    """Runs the session worker, in this process or in another."""

    def assign(self, duty: Duty) -> None:
        """Serve exactly these pools from now on. Raises OahError if the worker cannot start."""

    def wait_ready(self) -> None:
        """Wait until the worker accepts runs. Raises Unavailable."""


@dataclass(slots=True, eq=False)
class Visit:
    """A connected command, with the pool of each session that it follows."""

    sessions: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, eq=False)
class _Needs:
    """What a session needs from the worker."""

    pool: str
    path: str
    repositories: tuple[str, ...]


class Supervisor:
    """Thread-safe. `token` is that of its socket, or None if it has none and so no later command could find it."""

    def __init__(
        self,
        lifetime: Lifetime,
        *,
        data_dir: Path,
        token: str | None,
        api: LocalApi,
        grants: Grants,
        worker: WorkerHost,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._lifetime = lifetime
        self._data_dir = data_dir
        self._token = token
        self._api = api
        self._grants = grants
        self._worker = worker
        self._clock = clock
        self._records = ExecRecords(data_dir)
        self._lock = threading.RLock()
        self._over = threading.Event()
        self._ending: Ending | None = None
        self._visits: list[Visit] = []
        self._needs: dict[str, _Needs] = {}
        self._detached: dict[str, _Needs] = {}
        self._busy: Mapping[str, documents.Pool] = {}
        self._adoptable: Mapping[str, _Needs] = {}
        self._needed: frozenset[str] = frozenset()
        self._needed_at: dict[str, float] = {}
        self._used_at = clock()
        self._duty = Duty()

    @property
    def stays(self) -> bool:
        """Whether the server outlasts its commands."""
        return not isinstance(self._lifetime, WithCommand)

    @property
    def is_over(self) -> bool:
        """Whether the server has to exit."""
        return self._over.is_set()

    def list_sessions(self) -> list[str]:
        """Return the sessions that a command follows or has detached."""
        with self._lock:
            return sorted({*self._detached, *(session for visit in self._visits for session in visit.sessions)})

    # --- requests of commands ---

    def admit(self) -> Visit | None:
        """Count a command as connected until `leave`, or return None if the server is ending."""
        with self._lock:
            if self._ending is not None or self.is_over:
                return None
            self._visits.append(Visit())
            return self._visits[-1]

    def serve(self, visit: Visit, handover: Handover) -> None:
        """Keep a session's grant, and wait until a worker serves its pool. Raises OahError."""
        session = handover.session
        (self._data_dir / EXEC_LOCK_FILE).touch()
        self._grants.remember(handover)
        with self._lock:
            visit.sessions[session["id"]] = session["pool"]
            self._needs[session["id"]] = self._describe(session)
            self._step(refresh=True)  # A program may have been installed since the last command.
            is_served = session["pool"] in self._duty.pools
        if is_served:
            self._worker.wait_ready()

    def stay(self, wanted: WhileUsed | None = None) -> None:
        """Wait for further commands after the last one has left."""
        with self._lock:
            if self._token is not None:
                self._lifetime = supervision.extend(self._lifetime, wanted or WhileUsed())

    def detach(self, session_id: str) -> None:
        """Serve a session until it has no unfinished run. Raises Unavailable."""
        self._require_socket()
        needs = self._describe(self._api.get_session(session_id))
        with self._lock:
            self._needs[session_id] = self._detached[session_id] = needs
            self._step()

    def open(self, shell: Mapping[str, str] | None, session_id: str | None) -> None:
        """Run the work of all sessions from now on. See `Grants.offer` for the arguments. Raises Unavailable."""
        self._require_socket()
        if shell is not None:
            self._grants.offer(shell, session_id)
        self.stay(supervision.OPEN)

    def end(self, ending: Ending) -> bool:
        """Accept no further commands. Return whether that interrupts runs that no command follows."""
        with self._lock:
            needed = self._needed
            if self._ending is not Ending.STOPPED:
                self._ending = ending
            self._step()
            interrupts = bool(needed - self._needed)
        with suppress(Unavailable):  # The pools' load may be a second old.
            return interrupts and self._api.has_any_runs()
        return interrupts

    def leave(self, visit: Visit, *, finished: bool) -> bool:
        """End a command's use of the server, and return whether that ends it. A killed command has not `finished`."""
        with self._lock:
            was_over = self.is_over
            self._visits.remove(visit)
            self._used_at = self._clock()
            for session_id, pool in visit.sessions.items():
                if supervision.serves_all(self._lifetime):
                    self._detached[session_id] = _Needs(pool, "", ())
                elif finished:
                    self._needed_at[pool] = self._clock()
                else:
                    self._needed_at.pop(pool, None)
            with suppress(OahError, OSError):
                self._step()
            return self.is_over and not was_over

    # --- requests of workers ---

    def find_grant(self, session_id: str) -> Grant | None:
        """Return the grant of a session that `oah exec` has recorded. Raises AgentError or Unavailable."""
        if not self._records.has(session_id):
            return None
        if not self._grants.knows(session_id) and self._read_ending() is Ending.REPLACED:
            return request_grant(self._data_dir, session_id)  # Its command has talked to the next server.
        return self._grants.find(session_id, may_reload=session_id not in self.list_sessions())

    def share_grant(self, session_id: str) -> Grant | None:
        """Like `find_grant`, for the worker of another process. A server that works only for commands has none."""
        return self.find_grant(session_id) if supervision.serves_all(self._lifetime) else None

    # --- the loop ---

    def run(self, is_healthy: Callable[[], bool] = lambda: True) -> None:
        """Poll until the server has to exit, or until `is_healthy` returns false."""
        while is_healthy() and not self._over.wait(_POLL_SECONDS):
            self.poll()
        self._over.set()

    def poll(self) -> None:
        """Read the load and decide again. No pool is given up while its load is unknown."""
        with suppress(Unavailable, OSError, ValueError):
            self._read_load()
        if (ending := self._read_ending()) is not None and self._ending is not Ending.STOPPED:
            self._ending = ending
        with self._lock, suppress(OahError, OSError):
            self._step()

    def _read_ending(self) -> Ending | None:
        """Notice that another supervisor has taken over the socket, or that the data is gone."""
        if self._token is None or isinstance(self._lifetime, Forever):
            return None
        token = read_token(self._data_dir)
        if token == self._token:
            return None
        return Ending.REPLACED if token else Ending.STOPPED

    def _read_load(self) -> None:
        for session_id, needs in list(self._detached.items()):
            with suppress(Unavailable):
                if not self._api.has_runs(session_id):
                    self._forget_detached(session_id, needs)
        if not supervision.serves_all(self._lifetime):
            return
        if isinstance(self._lifetime, Forever) and not self._records.exist():
            return
        busy = self._api.list_busy_pools()
        adoptable = {}
        for session_id in filter(None, map(self._records.find_session, busy)):
            with suppress(Unavailable):  # Retention may have removed the session, but not its forks.
                adoptable[session_id] = self._needs.get(session_id) or self._describe(self._api.get_session(session_id))
        with self._lock:
            self._busy = busy
            self._adoptable = adoptable

    def _forget_detached(self, session_id: str, needs: _Needs) -> None:
        with self._lock:
            if self._detached.get(session_id) is needs:  # Otherwise, a newer run was detached meanwhile.
                del self._detached[session_id]

    def _step(self, *, refresh: bool = False) -> None:
        """Apply one decision. Raises OahError if the worker cannot start, and then lets the server end."""
        if self.is_over:
            return
        now = self._clock()
        decision = supervision.decide(self._lifetime, self._read_demand(now))
        if isinstance(decision, Exit):
            self._over.set()
            return
        pools = sorted(decision.needed | decision.warm)
        self._needed = frozenset(decision.needed)
        self._needed_at = {pool: now if pool in decision.needed else self._needed_at[pool] for pool in pools}
        if self._visits or decision.needed:
            self._used_at = now
        self._needs = {name: each for name, each in {**self._adoptable, **self._needs}.items() if each.pool in pools}
        duty = Duty(
            pools=tuple(pools),
            paths=tuple(sorted({each.path for each in self._needs.values()})),
            repositories=tuple(sorted({path for each in self._needs.values() for path in each.repositories})),
        )
        if refresh or duty != self._duty:
            self._assign(duty)

    def _assign(self, duty: Duty) -> None:
        try:
            self._worker.assign(duty)
        except OahError:
            self._ending = Ending.STOPPED
            raise
        self._duty = duty

    def _read_demand(self, now: float) -> Demand:
        return Demand(
            commands=len(self._visits),
            idle=timedelta(seconds=now - self._used_at),
            ending=self._ending,
            followed={pool for visit in self._visits for pool in visit.sessions.values()},
            detached={each.pool for each in self._detached.values()},
            busy=set(self._busy),
            recorded={each.pool for each in self._adoptable.values()},
            staffed={pool for pool, load in self._busy.items() if load["workers"]},
            served=set(self._duty.pools),
            unused={pool: timedelta(seconds=now - at) for pool, at in self._needed_at.items()},
        )

    def _describe(self, session: documents.Session) -> _Needs:
        worktree = session["worktree"]
        repositories = (worktree["repo"], str(find_shared_git_dir(Path(worktree["repo"])))) if worktree else ()
        return _Needs(session["pool"], self._grants.get_path(session["id"]), repositories)

    def _require_socket(self) -> None:
        if self._token is None:
            hint = "use `oah up`, or a data directory on a file system with sockets"
            raise Unavailable(f"the private server on {self._data_dir} cannot outlast this command", hint=hint)
