"""Track the sessions that this worker owns and when each lease was last confirmed.

Redis renewals and SQL liveness marks are built from this table. A session's deadline is the send time (CLOCK_BOOTTIME)
of its latest confirmed renewal or mark, plus the lease, minus the safety margin. The claimer, slots, settler and
renewal threads share the table, so each method holds the lock only briefly.
"""

import threading
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import StrEnum
from operator import attrgetter

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, StopReason
from oah.core.policy.recovery.suspects import is_lost_repeatedly, is_suspect
from oah.ports.broker.protocol import ClaimedSession, HeldLease
from oah.ports.store.protocol import RunFence, StartedRun, StopRequest


class LeasePhase(StrEnum):
    """The local state of a leased session."""

    CLAIMED = "claimed"
    RUNNING = "running"
    ENDING = "ending"
    """The turn is over or the agent is closing. The settler is now responsible for the owner row."""
    PARKED = "parked"
    TAKEN = "taken"
    """Parked and claimed for its next run. Its agent must not be evicted."""
    WAITING = "waiting"
    """Parked with an active run that waits for an answer or for its children."""
    RESUMING = "resuming"
    """Waiting and claimed, because its wait may be over."""

    @property
    def parked(self) -> bool:
        """Whether the session is parked in Redis."""
        return self in (LeasePhase.PARKED, LeasePhase.WAITING)


_PHASE_BEFORE_CLAIM = {LeasePhase.TAKEN: LeasePhase.PARKED, LeasePhase.RESUMING: LeasePhase.WAITING}


@dataclass(slots=True)
class LeaseEntry:
    """One session's lease. Confirmation times are the CLOCK_BOOTTIME seconds at which the call was sent."""

    session_id: SessionId
    token: ClaimToken
    phase: LeasePhase
    ready_class: ReadyClass
    redis_at: float
    sql_at: float = 0.0
    lane: Lane | None = None
    workspace_id: WorkspaceId | None = None
    command_id: str | None = None
    agent_id: str | None = None
    fence: RunFence | None = None
    suspect: bool = False
    is_lost_repeatedly: bool = False
    unconfirmed: bool = False
    """Whether Redis reported the lease as lost. The next SQL mark decides."""
    cancel_requested: bool = False
    kill_after: timedelta | None = None
    """Delay between cancellation and a forced kill, overriding signal escalation."""
    stop_reason: StopReason | None = None
    last_activity_at: float | None = None
    """Time of the run's last activity in SQL: a step, a progress call or a wait."""

    @property
    def confirmed_at(self) -> float:
        """The time of the latest lease confirmation by Redis or SQL."""
        return max(self.redis_at, self.sql_at)


class LeaseTable:
    """Thread-safe table of this worker's leases and pending claims."""

    def __init__(self, *, lease: timedelta, margin: timedelta) -> None:
        self._safe_ttl = (lease - margin).total_seconds()
        self._lock = threading.Lock()
        self._entries: dict[SessionId, LeaseEntry] = {}
        self._counter = 0
        self._pending: set[ClaimToken] = set()
        self._drop_count = 0

    # --- claims ---

    def register_claim(self, request: ClaimToken) -> int:
        """Register a claim before sending it, and return its sequence number."""
        with self._lock:
            self._counter += 1
            self._pending.add(request)
            return self._counter

    def apply_claim(
        self, request: ClaimToken, claimed: Iterable[ClaimedSession], *, sent_at: float
    ) -> list[ClaimedSession]:
        """Add the sessions from a claim reply, and return those that may be started.

        Sessions that are already running, or whose warm agent is closing, are excluded. The latter get a new token
        after the agent has exited.
        """
        with self._lock:
            self._pending.discard(request)
            owned = [self._add_claimed(claim, sent_at) for claim in claimed]
            return [claim for claim in owned if claim is not None]

    def abandon_claim(self, request: ClaimToken) -> None:
        """Abandon a claim, advancing the counter so that the next renewal releases any sessions it took."""
        with self._lock:
            self._pending.discard(request)
            self._counter += 1
            self._drop_count += 1

    # --- runs ---

    def record_start(self, started: StartedRun, token: ClaimToken, *, begun_at: float) -> LeaseEntry:
        """Record a started run. The start also counts as a lease confirmation by SQL."""
        run = started.run
        with self._lock:
            entry = self._entries.get(run.session_id)
            if entry is None or entry.token != token:
                entry = LeaseEntry(run.session_id, token, LeasePhase.RUNNING, ReadyClass(run.run_class), 0.0)
                self._entries[run.session_id] = entry
            entry.phase = LeasePhase.RUNNING
            entry.sql_at = max(entry.sql_at, begun_at)
            entry.lane = started.session.lane
            entry.workspace_id = run.workspace_id
            entry.suspect = is_suspect(run.recovery_attempts, run.recovery)
            entry.is_lost_repeatedly = is_lost_repeatedly(run.recovery_attempts)
            entry.fence = RunFence(run.session_id, run.id, run.attempt, token)
            entry.cancel_requested = run.cancel_requested_at is not None
            entry.stop_reason, entry.last_activity_at, entry.kill_after = run.stop_reason, None, None
            return entry

    def set_agent(self, session_id: SessionId, token: ClaimToken, agent_id: str | None) -> None:
        """Set the agent to which the session's deadline applies."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is not None:
                entry.agent_id = agent_id

    def set_command(self, session_id: SessionId, token: ClaimToken, command_id: str | None) -> None:
        """Set the setup or check command that runs beside the agent, under the same deadline."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is not None:
                entry.command_id = command_id

    def set_ending(self, session_id: SessionId, token: ClaimToken) -> bool:
        """Mark a session as ending. Return False if this worker no longer owns it."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is None:
                return False
            entry.phase = LeasePhase.ENDING
            return True

    def revert_claim(self, session_id: SessionId, token: ClaimToken) -> None:
        """Restore a claimed session's previous phase after Redis has parked it again."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is not None and entry.phase in _PHASE_BEFORE_CLAIM:
                entry.phase = _PHASE_BEFORE_CLAIM[entry.phase]

    def unpark(self, session_id: SessionId, token: ClaimToken) -> bool:
        """Reserve a warm agent for eviction. Return False if it is claimed or in use."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is None:
                return True
            if entry.phase not in (LeasePhase.PARKED, LeasePhase.ENDING):
                return False
            entry.phase = LeasePhase.ENDING
            return True

    def set_parked(self, session_id: SessionId, token: ClaimToken) -> None:
        """Mark a session as parked with a warm agent after its run is settled."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is not None:
                entry.phase, entry.fence, entry.suspect = LeasePhase.PARKED, None, False
                entry.is_lost_repeatedly = False

    def set_waiting(self, fence: RunFence) -> LeaseEntry | None:
        """Mark a run as waiting, during which it is not a suspect. Return None if it is no longer owned."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            if entry is None or entry.fence != fence:
                return None
            entry.phase, entry.suspect = LeasePhase.WAITING, False
            return entry

    def set_waiting_for_children(self, fence: RunFence) -> bool:
        """Mark a run as waiting for its children. Return False if it is no longer running or owned."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            if entry is None or entry.fence != fence or entry.phase is not LeasePhase.RUNNING:
                return False
            entry.phase, entry.suspect = LeasePhase.WAITING, False
            return True

    def set_running(self, fence: RunFence, *, suspect: bool) -> LeaseEntry | None:
        """Mark a waiting run as running. Return None if it is no longer owned."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            if entry is None or entry.fence != fence:
                return None
            entry.phase, entry.suspect = LeasePhase.RUNNING, suspect
            return entry

    def get_resuming_fence(self, session_id: SessionId, token: ClaimToken) -> RunFence | None:
        """Return the fence of a waiting run that was claimed for resumption."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            return entry.fence if entry is not None and entry.phase is LeasePhase.RESUMING else None

    def drop(self, session_id: SessionId, token: ClaimToken) -> LeaseEntry | None:
        """Remove a session, advancing the counter so that the next renewal releases any leftover Redis lease."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            if entry is None:
                return None
            self._drop_count += 1
            self._counter += 1
            return self._entries.pop(session_id)

    def get(self, session_id: SessionId, token: ClaimToken) -> LeaseEntry | None:
        """Return the session's entry if the token matches."""
        with self._lock:
            return self._get_owned(session_id, token)

    def has_session(self, session_id: SessionId) -> bool:
        """Return whether the session is in the table under any token."""
        with self._lock:
            return session_id in self._entries

    def get_lane(self, session_id: SessionId) -> Lane | None:
        """Return the lane of a session that has started a run here."""
        with self._lock:
            entry = self._entries.get(session_id)
            return None if entry is None else entry.lane

    def find_token(self, session_id: SessionId) -> ClaimToken | None:
        """Return the token under which the session is in the table, if it is."""
        with self._lock:
            entry = self._entries.get(session_id)
            return None if entry is None else entry.token

    def get_by_fence(self, fence: RunFence) -> LeaseEntry | None:
        """Return the entry whose active attempt matches the fence."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            return entry if entry is not None and entry.fence == fence else None

    def request_stop(self, stop: StopRequest) -> bool:
        """Record a stop request. Return True if it is the first for a run that this worker owns."""
        with self._lock:
            entry = self._get_owned(stop.fence.session_id, stop.fence.token)
            if entry is None or entry.fence != stop.fence or entry.stop_reason is not None:
                return False
            entry.cancel_requested, entry.stop_reason = True, stop.reason
            return True

    def request_kill(self, fence: RunFence, kill_after: timedelta) -> None:
        """Request cancellation, with a forced kill after `kill_after`."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            if entry is not None and entry.fence == fence:
                entry.cancel_requested, entry.kill_after = True, kill_after

    # --- lease confirmation ---

    @property
    def drop_count(self) -> int:
        """The number of claims and sessions dropped so far. A change means that a renewal must update Redis."""
        with self._lock:
            return self._drop_count

    def renew_view(self) -> tuple[list[HeldLease], int, list[ClaimToken]]:
        """Return the held leases, the claim counter and the unanswered claims for a renewal."""
        with self._lock:
            held = [HeldLease(e.session_id, e.token) for e in self._entries.values()]
            return held, self._counter, list(self._pending)

    def mark_view(self) -> list[tuple[SessionId, ClaimToken]]:
        """Return the sessions and tokens that have an owner row in SQL."""
        with self._lock:
            return [(e.session_id, e.token) for e in self._entries.values() if e.phase is not LeasePhase.CLAIMED]

    def record_renewal(self, sessions: Iterable[HeldLease], *, sent_at: float) -> None:
        """Record the leases that Redis extended."""
        with self._lock:
            for held in sessions:
                entry = self._get_owned(held.session_id, held.token)
                if entry is not None:
                    entry.redis_at, entry.unconfirmed = max(entry.redis_at, sent_at), False

    def flag_unconfirmed(self, sessions: Iterable[HeldLease]) -> None:
        """Flag leases that Redis reports as lost for a SQL check. Drop those that have no owner row."""
        with self._lock:
            for held in sessions:
                entry = self._get_owned(held.session_id, held.token)
                if entry is None:
                    continue
                if entry.phase is LeasePhase.CLAIMED:
                    del self._entries[held.session_id]
                    self._drop_count += 1
                else:
                    entry.unconfirmed = True

    def record_activity(self, ages: Mapping[SessionId, timedelta], *, begun_at: float) -> None:
        """Record the runs' last activity. Call this before `apply_mark`, which lets idle checks proceed."""
        with self._lock:
            for session_id, age in ages.items():
                entry = self._entries.get(session_id)
                if entry is not None:
                    at = begun_at - age.total_seconds()
                    entry.last_activity_at = at if entry.last_activity_at is None else max(entry.last_activity_at, at)

    def apply_mark(
        self, view: Iterable[tuple[SessionId, ClaimToken]], confirmed: frozenset[SessionId], *, begun_at: float
    ) -> tuple[list[LeaseEntry], list[LeaseEntry]]:
        """Apply a SQL liveness mark. Return the entries to restore in Redis and the entries that are lost."""
        to_restore: list[LeaseEntry] = []
        lost: list[LeaseEntry] = []
        with self._lock:
            for session_id, token in view:
                entry = self._get_owned(session_id, token)
                if entry is None or entry.phase is LeasePhase.CLAIMED:
                    continue
                if session_id in confirmed:
                    entry.sql_at = max(entry.sql_at, begun_at)
                    if entry.unconfirmed:
                        to_restore.append(entry)
                elif entry.sql_at < begun_at and entry.phase is not LeasePhase.ENDING:
                    lost.append(entry)
        return to_restore, lost

    def deadlines(self) -> dict[str, float]:
        """Return deadlines by agent ID, in CLOCK_BOOTTIME seconds."""
        with self._lock:
            return {
                tree: entry.confirmed_at + self._safe_ttl
                for entry in self._entries.values()
                for tree in (entry.agent_id, entry.command_id)
                if tree is not None
            }

    def deadline(self, session_id: SessionId, token: ClaimToken) -> float | None:
        """Return the time until which ownership is guaranteed, or None if the session is not owned."""
        with self._lock:
            entry = self._get_owned(session_id, token)
            return entry.confirmed_at + self._safe_ttl if entry is not None else None

    # --- statistics ---

    @property
    def suspects(self) -> int:
        """The number of suspects that this worker is executing: runs that may have crashed an earlier worker."""
        with self._lock:
            return sum(map(attrgetter("suspect"), self._entries.values()))

    @property
    def cleared(self) -> int:
        """The number of executing runs that were lost repeatedly, but are no suspects."""
        with self._lock:
            repeated = filter(attrgetter("is_lost_repeatedly"), self._entries.values())
            return sum(not each.suspect and each.phase is not LeasePhase.WAITING for each in repeated)

    @property
    def admits_suspect(self) -> bool:
        """Whether the worker may start a suspect."""
        return not (self.suspects or self.cleared)

    def list_suspects(self) -> list[RunFence]:
        """Return the fences of the executing suspects."""
        with self._lock:
            return [each.fence for each in self._entries.values() if each.suspect and each.fence]

    def clear_suspect(self, fence: RunFence) -> None:
        """Record that an executing run is no longer a suspect."""
        with self._lock:
            entry = self._get_owned(fence.session_id, fence.token)
            if entry is not None and entry.fence == fence:
                entry.suspect = False

    def __len__(self) -> int:
        with self._lock:
            return len(self._entries)

    def _add_claimed(self, claim: ClaimedSession, sent_at: float) -> ClaimedSession | None:
        entry = self._entries.get(claim.session_id)
        if entry is None or (entry.token != claim.token and entry.phase is LeasePhase.CLAIMED):
            self._entries[claim.session_id] = LeaseEntry(
                claim.session_id, claim.token, LeasePhase.CLAIMED, claim.ready_class, sent_at
            )
            return replace(claim, parked=False) if claim.parked else claim  # this worker has no warm agent for it
        if entry.token != claim.token:
            # Redis lost the existing lease. Keep the entry; the start is refused unless SQL has no owner either.
            return replace(claim, parked=False)
        entry.redis_at = max(entry.redis_at, sent_at)
        if entry.phase.parked:
            entry.phase = LeasePhase.TAKEN if entry.phase is LeasePhase.PARKED else LeasePhase.RESUMING
        elif entry.phase is not LeasePhase.CLAIMED:
            return None
        return claim

    def _get_owned(self, session_id: SessionId, token: ClaimToken) -> LeaseEntry | None:
        entry = self._entries.get(session_id)
        return entry if entry is not None and entry.token == token else None
