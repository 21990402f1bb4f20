"""Decide when a circuit breaker opens, which runs it delays and when it closes.

`oah.core.model.dispatch.breaker` defines the terms. A breaker never fails a run. The run either gets a better result,
or it starts once its delay is over and gets the error that it would have got at once.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from itertools import takewhile

from oah.core.model.dispatch.breaker import NO_DEPENDENCY, Breaker, Circuit, Failure, Host, PeerSuccess, TrialPlan
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.error_owners import get_fault
from oah.core.model.runs.run import Run
from oah.core.policy.dispatch.circuits import has_passed_trial, is_in_scope

FAILURES_TO_OPEN = 3
"""A breaker opens once this many attempts have failed, with no success in between."""
MEMORY = timedelta(minutes=15)
"""A breaker that delays no run is forgotten this long after its last failure."""
FREE_INTERVAL = timedelta(seconds=2)
MAX_FREE_INTERVAL = timedelta(minutes=1)
"""The first trial starts at once. While failed runs can return to the queue, the interval doubles up to this limit."""
COSTLY_INTERVAL = timedelta(minutes=3)
"""The interval of trials whose runs are lost. It never grows, because a lost run can be requeued."""
_MAX_TRIALS = 20
_MAX_DEPENDENCIES = 20
_MAX_REMEMBERED_RUNS = 200


def add_failure(breaker: Breaker | None, failure: Failure, now: datetime) -> Breaker:
    """Count a failure and return the updated breaker, or a new one."""
    if breaker is not None and not breaker.is_open:
        if now - breaker.failed_at >= MEMORY:
            breaker = None
        elif failure.run_id in breaker.excused_runs:
            return breaker
    rejected_at = failure.started_at if get_fault(failure.code).is_credential else None
    if breaker is None or not breaker.failures:
        return Breaker(
            circuit=failure.circuit,
            plan=None,
            code=failure.code,
            is_general=False,
            follows_work=failure.follows_work,
            failures=1,
            since=now,
            failed_at=now,
            tried_at=failure.started_at,
            max_delay=failure.max_delay,
            failed_runs=(failure.run_id,),
            excused_runs=breaker.excused_runs if breaker else (),
            rejected_at=rejected_at,
            dependencies=(failure.dependency,),
        )
    dependencies = (*(each for each in breaker.dependencies if each != failure.dependency), failure.dependency)
    return replace(
        breaker,
        circuit=replace(breaker.circuit, traits=breaker.circuit.traits & failure.circuit.traits),
        plan=_plan_after_failure(breaker, failure, now),
        code=breaker.code if breaker.rejected_at and not rejected_at else failure.code,
        is_general=breaker.is_general or failure.circuit.scope != breaker.circuit.scope,
        follows_work=breaker.follows_work and failure.follows_work,
        failures=breaker.failures + 1,
        failed_at=now,
        tried_at=max(breaker.tried_at, failure.started_at),
        max_delay=failure.max_delay,
        failed_runs=(*breaker.failed_runs, failure.run_id)[-_MAX_REMEMBERED_RUNS:],
        rejected_at=max(filter(None, (breaker.rejected_at, rejected_at)), default=None),
        avoided_host=_choose_avoided_host(breaker, failure),
        dependencies=dependencies[-_MAX_DEPENDENCIES:],
        outdone=_confirm(breaker.outdone, failure),
    )


def _choose_avoided_host(breaker: Breaker, failure: Failure) -> Host | None:
    """Return the worker that leaves the next trial to a peer, which is usually the one that has failed last.

    Every worker gets the same answer for a secret. A refusal therefore does not displace a worker that got no answer.
    """
    if not breaker.is_open and breaker.failures + 1 < FAILURES_TO_OPEN:
        return None
    is_same_everywhere = get_fault(failure.code).is_refusal and failure.circuit.secrets
    return (breaker.avoided_host if is_same_everywhere else None) or failure.host


def _confirm(outdone: PeerSuccess | None, failure: Failure) -> PeerSuccess | None:
    if outdone and failure.dependency in outdone.dependencies and failure.started_at > outdone.at:
        return replace(outdone, is_confirmed=True)
    return outdone


def _plan_after_failure(breaker: Breaker, failure: Failure, now: datetime) -> TrialPlan | None:
    plan = breaker.plan
    if plan is None:
        interval = FREE_INTERVAL if failure.is_repeatable else COSTLY_INTERVAL
        return TrialPlan(now, interval) if breaker.failures + 1 >= FAILURES_TO_OPEN else None
    if failure.session_id not in plan.sessions and failure.started_at < plan.until:  # The attempt was no trial.
        return plan
    others = tuple(each for each in plan.sessions if each != failure.session_id)
    if failure.is_repeatable:
        wait = min(plan.interval, MAX_FREE_INTERVAL)
        return TrialPlan(now + wait, wait, others)
    wait = min(COSTLY_INTERVAL, failure.max_delay)
    is_planned = failure.session_id in plan.sessions and plan.interval >= wait
    return TrialPlan(plan.until if is_planned else max(plan.until, failure.started_at + wait), wait, others)


def add_success(breaker: Breaker, circuits: Sequence[Circuit], started_at: datetime, now: datetime) -> Breaker | None:
    """Return a breaker after a successful attempt on `circuits`, or None if nothing of it remains.

    An attempt that began before the first failure does not count, because it may have used the circuit before the
    fault. The session needs none of the breaker's traits. Its success shows that the outside system works, so the
    failed sessions would gain nothing by waiting.
    """
    if started_at < breaker.since:
        return breaker
    if any(is_in_scope(breaker, each) or has_passed_trial(breaker, each) for each in circuits):
        return _close(breaker, now)
    of_peers = [each for each in circuits if each.worker_id and each.scope == breaker.circuit.scope]
    is_peer = breaker.circuit.worker_id and of_peers and of_peers[0].id != breaker.circuit.id
    return _mark_outdone(breaker, of_peers[0].traits, now) if is_peer else breaker


def _close(breaker: Breaker, now: datetime) -> Breaker | None:
    """Return the record of a breaker after a success, which keeps the failed runs from opening it again."""
    if not (breaker.is_open or breaker.excused_runs):
        return None
    excused = (*breaker.excused_runs, *breaker.failed_runs)[-_MAX_REMEMBERED_RUNS:]
    evidence = replace(breaker, failed_runs=(), excused_runs=excused, rejected_at=None, avoided_host=None, outdone=None)
    return replace(evidence, plan=None, failures=0, failed_at=now)


def _mark_outdone(breaker: Breaker, traits: frozenset[str], now: datetime) -> Breaker:
    """Record a peer's success with the dependencies in `traits`, if the worker has failed with one of them.

    The worker's next trial is then due at once, because a general outage may have ended.
    """
    shared = (traits | {NO_DEPENDENCY}).intersection(breaker.dependencies)
    if breaker.plan is None or not shared:
        return breaker
    if outdone := breaker.outdone:
        known = outdone.dependencies.intersection(breaker.dependencies)
        return replace(breaker, outdone=replace(outdone, dependencies=known | shared))
    return replace(breaker, outdone=PeerSuccess(now, shared), plan=replace(breaker.plan, until=now))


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
    """Let one more session pass an open breaker. The next one follows even if this trial is slow, or cannot start."""
    plan = breaker.plan
    assert plan is not None
    interval = max(plan.interval, min(2 * plan.interval, MAX_FREE_INTERVAL))
    return replace(breaker, plan=TrialPlan(now + plan.interval, interval, (*plan.sessions, session_id)[-_MAX_TRIALS:]))


def may_return(breaker: Breaker, failure: Failure, candidate: Candidate, now: datetime) -> bool:
    """Return whether a run that failed while the breaker was open goes back to the queue.

    A run that would be the only one held is not requeued, because its caller may be waiting for the result.
    """
    return breaker.is_open and failure.is_repeatable and not candidate.is_alone and candidate.delay_end > now


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The state of a breaker's sessions, trials and secrets, which the leader reads from SQL for `advance`.

    An agent that has called a tool is *working*, which shows that the git clone or a model request has succeeded.

    Attributes:
        has_unheld_session: Whether a queued session will need the breaker later, for example after a pause.
        pending_trials: The trials that are active or can still start, unlike a cancelled or paused one.
        is_working: Whether a trial is working, or any run with the failing dependency that has started on the
            breaker's worker since its failures.
        peer_traits: The dependencies of the runs that are working on other workers, or None if there is no such run.
    """

    held_runs: int = 0
    has_unheld_session: bool = False
    pending_trials: frozenset[SessionId] = frozenset()
    is_working: bool = False
    peer_traits: frozenset[str] | None = None
    secret_changed_at: datetime | None = None


def advance(
    breaker: Breaker, seen: Observation, now: datetime, choose_trial: Callable[[], SessionId | None]
) -> Breaker | None:
    """Return a breaker's next state, or None if nothing of it remains.

    `choose_trial` returns the waiting session whose run has had the fewest attempts, and of those the newest. A batch
    of runs that always fail then cannot stand in front of later work.
    """
    if seen.is_working and not breaker.follows_work:
        return _close(breaker, now)
    if _is_obsolete(breaker, seen, now):
        return None
    breaker = _add_evidence(breaker, seen, now)
    if breaker.plan is None:
        return breaker
    plan = TrialPlan(  # Releases up to 0.10.0 stored longer intervals.
        until=min(breaker.plan.until, now + COSTLY_INTERVAL),
        interval=min(breaker.plan.interval, COSTLY_INTERVAL),
        sessions=tuple(each for each in breaker.trials if each in seen.pending_trials),
    )
    breaker = replace(breaker, plan=plan)
    changed_at = _find_untried_secret(breaker, seen)
    is_due = changed_at or now >= plan.until or (seen.held_runs == 1 and not plan.sessions)
    if not is_due or (session_id := choose_trial()) is None:
        return breaker
    if changed_at:  # The breaker stays open, because the value may be unchanged, as after a periodic sync.
        breaker = replace(breaker, tried_at=changed_at)
    return begin_trial(breaker, session_id, now)


def _add_evidence(breaker: Breaker, seen: Observation, now: datetime) -> Breaker:
    if breaker.rejected_at and seen.secret_changed_at and seen.secret_changed_at > breaker.rejected_at:
        breaker = replace(breaker, rejected_at=None)
    return breaker if seen.peer_traits is None else _mark_outdone(breaker, seen.peer_traits, now)


def _find_untried_secret(breaker: Breaker, seen: Observation) -> datetime | None:
    return seen.secret_changed_at if seen.secret_changed_at and seen.secret_changed_at > breaker.tried_at else None


def _is_obsolete(breaker: Breaker, seen: Observation, now: datetime) -> bool:
    if breaker.circuit.worker_id:  # The worker may have ended, so a backlog does not keep its breaker.
        lifetime = MEMORY + (breaker.plan.interval if breaker.plan else timedelta(0))
        is_misplaced = get_fault(breaker.code).is_refusal  # Release 0.10.0 counted these against workers.
        return is_misplaced or now - breaker.failed_at >= lifetime
    if seen.held_runs or seen.has_unheld_session:
        return False
    lifetime = timedelta.max if seen.pending_trials else MEMORY
    return _find_untried_secret(breaker, seen) is not None or now - breaker.failed_at >= lifetime


# A worker's own program. Failed runs only raise the suspicion, because their sessions' settings can cause the same
# errors. The proof is a start without those settings, which also serves as the trial.

CHECK_INTERVAL = timedelta(seconds=30)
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
