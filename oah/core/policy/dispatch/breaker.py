"""Decide when a circuit breaker opens, which runs it delays and when it closes.

`oah.core.model.dispatch.breaker` defines the terms. A breaker never fails a run. The run either gets a better result,
or it starts once its delay is over and gets the error that it would have got at once.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from itertools import takewhile

from oah.core.model.dispatch.breaker import Breaker, Circuit, Counting, Failure, Trying, Waiting
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.error_owners import get_fault
from oah.core.model.runs.run import Run
from oah.core.policy.dispatch.circuits import is_in_scope

FAILURES_TO_OPEN = 3
"""A breaker opens once this many attempts have failed, with no success in between."""
MEMORY = timedelta(minutes=15)
"""A breaker that delays no run is forgotten this long after its last failure."""
FIRST_INTERVAL = timedelta(seconds=30)
OPENING_INTERVAL = FIRST_INTERVAL / 2
"""The interval between trials for a breaker that has just opened.

The first trial starts at once. If that trial fails and its run returns to the queue, the interval doubles.
"""
MAX_FREE_INTERVAL = timedelta(minutes=2)
"""The longest wait after a trial whose run has returned to the queue."""
COSTLY_FACTOR = 4
"""Multiplies the wait after a trial whose run has failed, so that at most three trial runs fail in 30 minutes."""
TRIAL_PATIENCE = timedelta(minutes=5)


def add_failure(breaker: Breaker | None, failure: Failure, now: datetime, *, returns_run: bool) -> Breaker:
    """Count a failure and return the updated breaker, or a new one. `returns_run` is the result of `may_return`."""
    if breaker is None or not (breaker.is_open or now - breaker.failed_at < MEMORY):
        return Breaker(
            circuit=failure.circuit,
            state=Counting((failure.session_id,)),
            code=failure.code,
            is_general=False,
            follows_work=failure.follows_work,
            failures=1,
            since=now,
            failed_at=now,
            tried_at=failure.started_at,
            max_delay=failure.max_delay,
            sole_worker=failure.worker_id,
        )
    return replace(
        breaker,
        circuit=replace(breaker.circuit, traits=breaker.circuit.traits & failure.circuit.traits),
        sole_worker=breaker.sole_worker if breaker.sole_worker == failure.worker_id else None,
        state=_choose_state(breaker, failure, now, returns_run=returns_run),
        code=failure.code,
        is_general=breaker.is_general or failure.circuit.scope != breaker.circuit.scope,
        follows_work=breaker.follows_work and failure.follows_work,
        failures=breaker.failures + (not returns_run),
        failed_at=now,
        tried_at=max(breaker.tried_at, failure.started_at),
        max_delay=failure.max_delay,
    )


def _choose_state(
    breaker: Breaker, failure: Failure, now: datetime, *, returns_run: bool
) -> Counting | Waiting | Trying:
    state = breaker.state
    if isinstance(state, Counting):
        sessions = (*state.sessions, failure.session_id)[-FAILURES_TO_OPEN:]
        return Counting(sessions) if len(sessions) < FAILURES_TO_OPEN else Waiting(now, OPENING_INTERVAL)
    if failure.session_id not in breaker.trials:
        return state
    interval = extend_interval(state.interval, failure.max_delay, is_free=returns_run)
    return Waiting(now + interval, interval)


def extend_interval(interval: timedelta, max_delay: timedelta, *, is_free: bool) -> timedelta:
    """Return the wait after a failed trial. `is_free` means that the trial's run has returned to the queue."""
    if is_free:
        return min(2 * interval, MAX_FREE_INTERVAL)
    return min(COSTLY_FACTOR * max(interval, FIRST_INTERVAL), max_delay)


def is_disproved(breaker: Breaker, circuit: Circuit, started_at: datetime) -> bool:
    """Return whether a successful attempt on `circuit`, which began at `started_at`, closes a breaker.

    An attempt that began before the first failure does not count, because it may have used the circuit before the
    fault. The session needs none of the breaker's traits. Its success shows that the outside system works, so the
    failed sessions would gain nothing by waiting.
    """
    return is_in_scope(breaker, circuit) and started_at >= breaker.since


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingRun:
    """An unfinished run.

    `has_limit` means that the run has a deadline or a start timeout, or that one of its ancestors has a time limit.
    """

    arrived_at: datetime
    has_limit: bool = False


def discount_unheld_time(
    runs: Iterable[PendingRun], first_held_at: datetime, released_at: datetime, now: datetime
) -> datetime:
    """Return `first_held_at`, moved forward by the time since `released_at`, in which the session was not held.

    Only time in a hold counts towards the longest delay. Waits for a slot, a cap or a pause do not. Neither do holds
    that ended before the session's present runs arrived.
    """
    if all(run.arrived_at >= released_at for run in runs):
        return now
    return first_held_at + max(now - released_at, timedelta(0))


def find_delay_end(runs: Iterable[PendingRun], first_held_at: datetime, max_delay: timedelta) -> datetime:
    """Return the time until which breakers may hold a session.

    A session is never held if one of its runs has a time limit. OAH cannot predict how long that run needs to get a
    slot and do its work, so any delay could make the run time out.
    """
    ends = (first_held_at if run.has_limit else max(first_held_at, run.arrived_at) + max_delay for run in runs)
    return min(ends, default=first_held_at)


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A session that an open breaker covers. `is_alone` means that its run is the only one that would wait."""

    session_id: SessionId
    delay_end: datetime
    is_alone: bool


class Admission(Enum):
    """The effect of an open breaker on a session."""

    START = auto()
    TRY = auto()
    HOLD = auto()


def admit(breaker: Breaker, candidate: Candidate, now: datetime) -> Admission:
    """Decide whether a session that the breaker covers starts normally, starts as a trial or is held."""
    if candidate.session_id in breaker.trials:
        return Admission.TRY
    if not breaker.is_open or candidate.delay_end <= now:
        return Admission.START
    return Admission.TRY if candidate.is_alone else Admission.HOLD


def begin_trial(breaker: Breaker, session_id: SessionId, now: datetime) -> Breaker:
    """Let one more session pass an open breaker."""
    assert not isinstance(breaker.state, Counting)
    return replace(breaker, state=Trying(now + TRIAL_PATIENCE, breaker.state.interval, (*breaker.trials, session_id)))


def may_return(breaker: Breaker, failure: Failure, candidate: Candidate, now: datetime) -> bool:
    """Return whether a run that failed while the breaker was open goes back to the queue.

    A run that would be the only one held is not requeued, because its caller may be waiting for the result.
    """
    return breaker.is_open and failure.is_repeatable and not candidate.is_alone and candidate.delay_end > now


class TrialProgress(Enum):
    """The state of the session that a breaker has let pass."""

    PENDING = auto()
    WORKING = auto()
    """The trial's agent has called a tool, which shows that the git clone or a model request has succeeded."""
    ENDED = auto()
    """The trial gave no result, and its session cannot start. For example, it was cancelled or paused."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The state of a breaker's sessions, trials and secrets, which the leader reads from SQL for `advance`.

    Attributes:
        next_session: The session that has been held for the longest time without a trial.
        has_unheld_session: Whether a queued session will need the breaker later, for example after a pause.
    """

    held_runs: int = 0
    next_session: SessionId | None = None
    has_unheld_session: bool = False
    trials: frozenset[TrialProgress] = frozenset()
    secret_changed_at: datetime | None = None


def advance(breaker: Breaker, seen: Observation, now: datetime) -> Breaker | None:
    """Return a breaker's next state, which may start another trial. Return None if the breaker closes."""
    state = breaker.state
    if get_fault(breaker.code).circuit is None:  # Release 0.9.0 also opened breakers for the catch-all codes.
        return None
    if seen.secret_changed_at is not None and seen.secret_changed_at > breaker.tried_at:
        return _try_secret(breaker, seen, seen.secret_changed_at, now)
    if isinstance(state, Trying):
        return _follow_trials(breaker, state, seen, now)
    if seen.next_session is None or isinstance(state, Counting):
        return breaker if seen.has_unheld_session or now - breaker.failed_at < MEMORY else None
    return begin_trial(breaker, seen.next_session, now) if now >= state.until or seen.held_runs == 1 else breaker


def _try_secret(breaker: Breaker, seen: Observation, changed_at: datetime, now: datetime) -> Breaker | None:
    """Return a breaker's next state after its secret was written, or None if the breaker closes.

    A breaker that holds sessions starts one trial instead of closing. The secret's value may be unchanged, as after a
    periodic sync.
    """
    if seen.next_session is None or isinstance(breaker.state, Counting):
        return breaker if seen.has_unheld_session else None
    rearmed = replace(breaker, tried_at=changed_at, state=replace(breaker.state, interval=OPENING_INTERVAL))
    return begin_trial(rearmed, seen.next_session, now)


def _follow_trials(breaker: Breaker, state: Trying, seen: Observation, now: datetime) -> Breaker | None:
    """Return the next state of a breaker whose trials are under way, or None if a trial closes the breaker.

    If a trial is still pending after `TRIAL_PATIENCE`, another session becomes a trial too. The earlier session may
    still start, because in a full pool a replacement would wait just as long.
    """
    if TrialProgress.WORKING in seen.trials:
        return breaker if breaker.follows_work else None
    if TrialProgress.PENDING not in seen.trials:
        return replace(breaker, state=Waiting(now + state.interval, state.interval))
    if now >= state.until and seen.next_session is not None:
        return begin_trial(breaker, seen.next_session, now)
    return breaker


# A worker's own program. Failed runs only raise the suspicion, because their sessions' settings can cause the same
# errors. The proof is a start without those settings, which also serves as the trial.

MAX_MOVES = 10
MAX_SINGLE_USE_MOVES = 3
"""How often a run may move between single-use workers.

The limit is low because each move uses up a pod, and the next pod may have the same broken image.
"""
MIN_TIME_TO_MOVE = timedelta(minutes=1)
_PASSING_PRESSURE = frozenset({"load", "memory"})


class Withdrawal(Enum):
    """The sessions of a profile that a broken worker leaves to its peers."""

    NONE = auto()
    PORTABLE = auto()
    """The worker gives up all sessions except those whose only files are on this host.

    Those sessions would lose their files, which is worse than a failure.
    """
    ALL = auto()


def choose_withdrawal(lane: Lane, own_id: WorkerId, place: str | None, workers: Iterable[WorkerReport]) -> Withdrawal:
    """Decide how much of a lane the healthy workers can take over. `place` identifies the broken worker's disk."""
    places = {each.storage_id for each in workers if each.id != own_id and is_healthy(each, lane)}
    if not places:
        return Withdrawal.NONE
    return Withdrawal.ALL if place in places else Withdrawal.PORTABLE


def may_move(
    run: Run, earlier_outcomes: Sequence[str | None], withdrawal: Withdrawal, *, is_pinned: bool, is_single_use: bool
) -> bool:
    """Return whether a run on a broken worker is requeued for another worker instead of failing.

    The run's agent must not have received its input. `is_pinned` means that only this host has the session's files.
    """
    if withdrawal is Withdrawal.NONE or (is_pinned and withdrawal is Withdrawal.PORTABLE):
        return False
    if run.deadline_at and run.started_at and run.deadline_at - run.started_at < MIN_TIME_TO_MOVE:
        return False
    moves = list(takewhile(lambda outcome: outcome == "released", reversed(earlier_outcomes)))
    return len(moves) < (MAX_SINGLE_USE_MOVES if is_single_use else MAX_MOVES)


def is_healthy(worker: WorkerReport, lane: Lane) -> bool:
    """Return whether a worker can take over a lane's runs from a broken peer, now or when it has a free slot."""
    if worker.cordoned or worker.draining or worker.state is WorkerState.STOPPING or worker.use is WorkerUse.SPENT:
        return False
    return worker.serves(lane) and lane.profile not in worker.faults and _PASSING_PRESSURE.issuperset(worker.pressure)
