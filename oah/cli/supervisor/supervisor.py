"""Serve the sessions of `oah exec`, as part of `oah up` or of a private server.

The supervisors for `oah up`, a terminal and a script differ only in their lifetime.

The supervisor collects the demand, lets `decide` choose the pools, and gives them to the session worker. It keeps the
callers' keys, which every worker requests at each run.
"""

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Protocol

from oah.cli.server_access.connection import EXEC_LOCK_FILE
from oah.cli.supervisor.caller_key_cache import CallerKeyCache
from oah.cli.supervisor.control import Handover, read_token, request_caller_keys
from oah.cli.supervisor.local_api import LocalApi
from oah.core.model.fleet.served_work import ServedWork
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.core.policy.sessions import supervision
from oah.core.policy.sessions.supervision import Demand, Ending, Exit, Forever, Lifetime, WhileUsed, WithCommand
from oah.errors import OahError, Unavailable
from oah.runtime.exec_records import ExecRecords
from oah.runtime.project_data import find_shared_git_dir
lazy from oah.core import documents

_POLL_SECONDS = 1.0


class WorkerHost(Protocol):
    """Runs the session worker, in this process or in another."""

    def assign(self, work: ServedWork) -> None:
        """Serve exactly these pools from now on. Raises OahError if the worker cannot start."""

    def wait_ready(self) -> None:
        """Wait until the worker accepts runs. Raises Unavailable."""


class Visit:
    """A connected command."""


@dataclass(slots=True, eq=False)
class _Session:
    """The supervisor's record of a session that may need a worker, or whose pool still has one.

    Attributes:
        repositories: The directories in which its worker may create a worktree.
        followers: The connected commands that follow it.
        detachment: Stands for the latest request to serve it until it has no unfinished run.
        is_adoptable: Whether `oah exec` has created its pool, which had work at the last poll.
    """

    pool: str
    repositories: tuple[str, ...]
    followers: set[Visit] = field(default_factory=set)
    detachment: object | None = None
    is_adoptable: bool = False

    @property
    def has_caller(self) -> bool:
        """Whether a command follows the session, or has left it to finish its runs in the background."""
        return bool(self.followers) or self.detachment is not None

    @property
    def is_wanted(self) -> bool:
        """Whether the session may need a worker from this supervisor."""
        return self.has_caller or self.is_adoptable


class Supervisor:
    """Tracks the connected commands and their sessions, and tells the session worker which pools to serve.

    Thread-safe. `token` is the secret of the supervisor's socket. It is None if there is no socket, so that no later
    command could find this supervisor.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        *,
        data_dir: Path,
        token: str | None,
        api: LocalApi,
        key_cache: CallerKeyCache,
        worker: WorkerHost,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._lifetime = lifetime
        self._data_dir = data_dir
        self._token = token
        self._api = api
        self._key_cache = key_cache
        self._worker = worker
        self._clock = clock
        self._records = ExecRecords(data_dir)
        self._lock = threading.RLock()
        self._over = threading.Event()
        self._ending: Ending | None = None
        self._visits: list[Visit] = []
        self._sessions: dict[str, _Session] = {}
        self._busy: Mapping[str, documents.Pool] = {}
        self._needed: frozenset[str] = frozenset()
        self._needed_at: dict[str, float] = {}
        self._used_at = clock()
        self._work = ServedWork()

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
            return sorted(name for name, each in self._sessions.items() if each.has_caller)

    def list_pools(self) -> list[str] | None:
        """Return the pools that have a worker, or None if every pool with work gets one."""
        with self._lock:
            return None if supervision.serves_all(self._lifetime) else sorted(self._work.pools)

    # --- requests of commands ---

    def admit(self) -> Visit | None:
        """Count a command as connected until `leave`, or return None if the server is ending."""
        with self._lock:
            if self._ending is not None or self.is_over:
                return None
            self._visits.append(Visit())
            return self._visits[-1]

    def serve(self, visit: Visit, handover: Handover) -> None:
        """Keep a session's caller keys, and wait until a worker serves its pool. Raises OahError."""
        session = handover.session
        (self._data_dir / EXEC_LOCK_FILE).touch()
        self._key_cache.remember(handover)
        with self._lock:
            self._track(session).followers.add(visit)
            self._step(refresh=True)  # A program may have been installed since the last command.
            is_served = session["pool"] in self._work.pools
        if is_served:
            self._worker.wait_ready()

    def stay(self, wanted: WhileUsed | None = None) -> None:
        """Keep the server running after its last command has left, so that later commands can use it.

        `wanted` is the requested lifetime. A server without a socket ignores the request, because no later command
        could find it.
        """
        with self._lock:
            if self._token is not None:
                self._lifetime = supervision.extend(self._lifetime, wanted or WhileUsed())

    def detach(self, session_id: str) -> None:
        """Serve a session until it has no unfinished run. Raises Unavailable."""
        self._require_socket()
        session = self._api.get_session(session_id)
        with self._lock:
            self._track(session).detachment = object()
            self._step()

    def serve_all(self, shell: Mapping[str, str] | None, session_id: str | None) -> None:
        """Run the work of all sessions from now on. See `CallerKeyCache.offer` for arguments. Raises Unavailable."""
        self._require_socket()
        if shell is not None:
            self._key_cache.offer(shell, session_id)
        self.stay(supervision.OPEN)

    def end(self, ending: Ending) -> bool:
        """Accept no further commands. Return whether ending interrupts a run that no command follows."""
        with self._lock:
            needed = self._needed
            self._record_ending(ending)
            self._step()
            interrupts = bool(needed - self._needed)
        with suppress(Unavailable):  # The pools' load may be a second old.
            return interrupts and self._api.has_any_runs()
        return interrupts

    def leave(self, visit: Visit, *, finished: bool) -> bool:
        """Record that a command has disconnected, and return whether the server exits as a result.

        `finished` is false if the command was killed.
        """
        with self._lock:
            was_over = self.is_over
            self._visits.remove(visit)
            self._used_at = self._clock()
            for session in [each for each in self._sessions.values() if visit in each.followers]:
                session.followers.remove(visit)
                if supervision.serves_all(self._lifetime):
                    session.detachment = object()
                elif finished:
                    self._needed_at[session.pool] = self._clock()
                else:
                    self._needed_at.pop(session.pool, None)
            with suppress(OahError, OSError):
                self._step()
            return self.is_over and not was_over

    # --- requests of workers ---

    def find_caller_keys(self, session_id: str) -> CallerKeys | None:
        """Return the caller keys of a session that `oah exec` has recorded. Raises AgentError or Unavailable."""
        if not self._records.has(session_id):
            return None
        if not self._key_cache.knows(session_id) and self._read_ending() is Ending.REPLACED:
            return request_caller_keys(self._data_dir, session_id)  # Its command has talked to the next server.
        return self._key_cache.find(session_id, may_reload=session_id not in self.list_sessions())

    def share_caller_keys(self, session_id: str) -> CallerKeys | None:
        """Return a session's caller keys for a worker in another process, or None if it gets none.

        Only a server that runs the work of all sessions shares keys. A server that serves only the sessions of its own
        commands always returns None. Raises AgentError or Unavailable.
        """
        return self.find_caller_keys(session_id) if supervision.serves_all(self._lifetime) else None

    # --- the loop ---

    def run(self, is_healthy: Callable[[], bool] = lambda: True) -> None:
        """Poll until the server has to exit, or until `is_healthy` returns false."""
        while is_healthy() and not self._over.wait(_POLL_SECONDS):
            self.poll()
        self._over.set()

    def poll(self) -> None:
        """Read the pools' load, and decide again which pools to serve.

        No pool is given up while its load is unknown.
        """
        with suppress(Unavailable, OSError, ValueError):
            self._read_load()
        ending = self._read_ending()
        with self._lock, suppress(OahError, OSError):
            if ending is not None:
                self._record_ending(ending)
            self._step()

    def _record_ending(self, ending: Ending) -> None:
        if self._ending is not Ending.STOPPED:
            self._ending = ending

    def _read_ending(self) -> Ending | None:
        """Return why this supervisor must end, or None if it may continue.

        It must end if another supervisor has taken over the socket, or if the socket's token is gone.
        """
        if self._token is None or isinstance(self._lifetime, Forever):
            return None
        token = read_token(self._data_dir)
        if token == self._token:
            return None
        return Ending.REPLACED if token else Ending.STOPPED

    def _read_load(self) -> None:
        self._end_detachments()
        if not supervision.serves_all(self._lifetime):
            return
        if isinstance(self._lifetime, Forever) and not self._records.exist():
            return
        busy = self._api.list_busy_pools()
        adoptable = set(filter(None, map(self._records.find_session, busy)))
        with self._lock:
            unknown = adoptable - self._sessions.keys()
        found = []
        for session_id in unknown:
            with suppress(Unavailable):  # Retention may have removed the session, but not its forks.
                found.append(self._api.get_session(session_id))
        with self._lock:
            self._busy = busy
            for document in found:
                self._track(document)
            for session_id, session in self._sessions.items():
                session.is_adoptable = session_id in adoptable

    def _end_detachments(self) -> None:
        with self._lock:
            detached = [(name, each, each.detachment) for name, each in self._sessions.items() if each.detachment]
        for session_id, session, detachment in detached:
            with suppress(Unavailable):
                if self._api.has_runs(session_id):
                    continue
                with self._lock:
                    if session.detachment is detachment:  # Otherwise, a newer run was detached meanwhile.
                        session.detachment = None

    def _step(self, *, refresh: bool = False) -> None:
        """Decide which pools to serve and assign them to the worker, or decide that the server exits.

        With `refresh`, an unchanged assignment is sent again. If the worker cannot start, this raises OahError and lets
        the server end.
        """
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
        served = {name: each for name, each in self._sessions.items() if each.pool in pools}
        self._sessions = served | {name: each for name, each in self._sessions.items() if each.is_wanted}
        work = ServedWork(
            pools=tuple(pools),
            paths=tuple(sorted(set(map(self._key_cache.get_path, served)))),
            repositories=tuple(sorted({*each.repositories for each in served.values()})),
        )
        if refresh or work != self._work:
            self._assign(work)

    def _assign(self, work: ServedWork) -> None:
        try:
            self._worker.assign(work)
        except OahError:
            self._ending = Ending.STOPPED
            raise
        self._work = work

    def _read_demand(self, now: float) -> Demand:
        sessions = self._sessions.values()
        return Demand(
            commands=len(self._visits),
            idle=timedelta(seconds=now - self._used_at),
            ending=self._ending,
            followed={each.pool for each in sessions if each.followers},
            detached={each.pool for each in sessions if each.detachment},
            busy=set(self._busy),
            recorded={each.pool for each in sessions if each.is_adoptable},
            staffed={pool for pool, load in self._busy.items() if load["workers"]},
            served=set(self._work.pools),
            unused={pool: timedelta(seconds=now - at) for pool, at in self._needed_at.items()},
        )

    def _track(self, session: documents.Session) -> _Session:
        """Return a session's record, which is created if necessary."""
        worktree = session["worktree"]
        repositories = (worktree["repo"], str(find_shared_git_dir(Path(worktree["repo"])))) if worktree else ()
        return self._sessions.setdefault(session["id"], _Session(session["pool"], repositories))

    def _require_socket(self) -> None:
        if self._token is None:
            hint = "use `oah up`, or a data directory on a file system with sockets"
            raise Unavailable(f"the private server on {self._data_dir} cannot outlast this command", hint=hint)
