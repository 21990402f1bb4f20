"""Decide which facts are problems, and write the commands that cure them. Workspaces appear by name."""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from oah.core.model.dispatch.breaker import Avoidance, Breaker, CircuitKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.problem import Problem, ProblemKind
from oah.core.model.fleet.worker import WorkerReport, describe_pressure
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.model.providers.provider_error import ProviderError
from oah.core.model.runs.error_owners import Owner, get_fault
from oah.core.policy.dispatch.circuits import describe_fault
from oah.core.policy.monitoring.failure_rates import WINDOW, PoolOutcomes

SILENCE = timedelta(minutes=10)
"""A running run without output, a step or a progress report for this long is silent."""
MIN_WAKE_CHAIN = 20
MIN_FLOOD = 50
_FLOOD_SHARE = 0.75
_NEARLY_ALL = 0.9
_MIN_POOL_RUNS = 20
_MIN_WORKER_RUNS = 5
_MAX_PEER_SHARE = 0.1
_MAX_LISTED_RUNS = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenBreaker:
    """An open breaker with the runs that it holds. `retries` counts the failed attempts of those runs."""

    breaker: Breaker
    workspace: str
    held_runs: int
    retries: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Endings:
    """Recent runs that ended alike. `code` is None if they completed. `lacked_command` means exit status 126 or 127."""

    workspace: str
    pool: str
    worker: str
    code: str | None
    lacked_command: bool
    runs: int
    since: datetime

    @property
    def may_be_workers_fault(self) -> bool:
        """Whether a broken worker can cause this ending. A missing tool also fails a caller's setup command."""
        return self.code is not None and (self.lacked_command or get_fault(self.code).owner is not Owner.TASK)


@dataclass(frozen=True, slots=True, kw_only=True)
class SilentRun:
    """A running run, and the time of its last progress."""

    id: RunId
    workspace: str
    lane: Lane
    since: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Tally:
    """A number of records in a workspace, and the time of the oldest."""

    workspace: str
    count: int
    since: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """The workspace with the most queued runs. `total` counts those of all workspaces."""

    workspace_id: WorkspaceId
    workspace: str
    runs: int
    total: int
    is_capped: bool
    has_neighbours: bool

    @property
    def is_flood(self) -> bool:
        """Whether it takes most of the queue that it shares with other workspaces. A cap makes that intended."""
        return self.has_neighbours and not self.is_capped and self.runs >= max(MIN_FLOOD, _FLOOD_SHARE * self.total)


@dataclass(frozen=True, slots=True, kw_only=True)
class WakeChain:
    """A number of wakes, each caused by a message of the one before, and the sessions that they have lately reached."""

    workspace: str
    sessions: Sequence[str]
    length: int
    since: datetime


def describe_breaker(found: OpenBreaker) -> Problem:
    """Return the problem of an open breaker."""
    breaker = found.breaker
    circuit = breaker.circuit
    failed = max(breaker.failures - found.retries, 0)
    filters = ["--workspace", found.workspace, "--error-code", breaker.code]
    is_credential = get_fault(breaker.code).is_credential
    if circuit.kind is CircuitKind.REPOSITORY:
        kind = ProblemKind.REPOSITORY_CREDENTIAL if is_credential else ProblemKind.REPOSITORY_OUTAGE
    else:
        kind = ProblemKind.REJECTED_KEY if is_credential else ProblemKind.PROVIDER_OUTAGE
        filters += ["--agent", circuit.subject]
    secrets = circuit.secrets if is_credential else ()
    cures = [format_command("secret", "set", name, "--workspace", found.workspace) for name in secrets]
    if len(cures) != 1 or breaker.code == ProviderError.QUOTA:  # Of several secrets, one may be healthy.
        cures = [format_command("resume", "breaker", circuit.id)]
    return Problem(
        kind=kind,
        cause=breaker.code,
        culprit=secrets[0] if secrets else circuit.subject,
        workspace=found.workspace,
        since=breaker.since,
        runs=failed + found.held_runs,
        summary=(
            f"in workspace {found.workspace}, {describe_fault(breaker)}: {failed} run(s) failed, "
            f"and circuit breaker {circuit.id} holds {found.held_runs} run(s)"
        ),
        commands=(*cures, _format_requeue(filters, breaker.since)),
    )


def find_worker_problems(workers: Iterable[WorkerReport]) -> Iterator[Problem]:
    """Yield the faults that workers report about themselves. A busy worker's high load or memory is none."""
    for worker in (each for each in workers if not (each.cordoned or each.draining)):
        for profile, fault in worker.faults.items():
            effect = "no healthy worker can take its runs" if profile in worker.profiles else "its peers take the runs"
            filters = ["--worker", worker.name, "--agent", profile, "--error-code", fault.code]
            yield Problem(
                kind=ProblemKind.BROKEN_WORKER,
                cause=fault.code,
                culprit=worker.name,
                pool=worker.pool,
                since=fault.since,
                runs=fault.runs,
                summary=f"worker {worker.name} cannot start {profile}, and {effect}: {fault.reason}",
                commands=(format_command("worker", "uncordon", worker.name), _format_requeue(filters, fault.since)),
            )
        yield from (_describe_avoidance(worker, each) for each in worker.avoidances if each.is_confirmed)
        if pressure := set(worker.pressure) - ({"load", "memory"} if worker.busy else set()):
            yield Problem(
                kind=ProblemKind.WORKER_PRESSURE,
                cause=min(pressure),
                culprit=worker.name,
                pool=worker.pool,
                summary=f"worker {worker.name} accepts no runs: {describe_pressure(pressure)}",
                commands=(format_command("worker", "show", worker.name),),
            )


def _describe_avoidance(worker: WorkerReport, found: Avoidance) -> Problem:
    filters = ["--worker", worker.name, "--workspace", found.workspace, "--agent", found.profile]
    return Problem(
        kind=ProblemKind.BROKEN_WORKER,
        cause=found.code,
        culprit=worker.name,
        workspace=found.workspace,
        pool=worker.pool,
        since=found.since,
        runs=found.runs,
        summary=(
            f"worker {worker.name} fails the runs of {found.profile} in workspace {found.workspace} with {found.code}. "
            "Its peers do not, so they take those runs. Repair or replace the worker"
        ),
        commands=(
            format_command("worker", "uncordon", worker.name),
            _format_requeue([*filters, "--error-code", found.code], found.since),
        ),
    )


def find_failures(
    endings: Iterable[Endings],
    breakers: Iterable[OpenBreaker],
    workers: Sequence[WorkerReport],
    list_failure_times: Callable[[str, str], Sequence[datetime]],
) -> Iterator[Problem]:
    """Yield the workers and pools whose failures no breaker explains.

    `list_failure_times` returns when a pool's runs have failed with an error code, newest first.
    """
    explained = {(each.workspace, each.breaker.code) for each in breakers}
    faults = {(worker.name, fault.code) for worker in workers for fault in worker.faults.values()}
    faults |= {(worker.name, each.code) for worker in workers for each in worker.avoidances if each.is_confirmed}
    serving = {each.name for each in workers if not (each.cordoned or each.draining)}
    pools: dict[str, list[Endings]] = defaultdict(list)
    for each in endings:
        if (each.workspace, each.code) not in explained and (each.worker, each.code) not in faults:
            pools[each.pool].append(each)
    for pool, of_pool in pools.items():
        outliers = {name: own for name, own in _find_outliers(of_pool).items() if name in serving}
        yield from (_describe_outlier(own) for own in outliers.values())
        rest = [each for each in of_pool if each.worker not in outliers]
        errors = _count_errors(rest)
        outcomes = PoolOutcomes(pool, sum(each.runs for each in rest), errors)
        if outcomes.is_failing or errors.total() >= max(_MIN_POOL_RUNS, _NEARLY_ALL * outcomes.finished):
            ranked = (code for code, _ in errors.most_common())
            code = next(code for code in ranked if get_fault(code).is_platform or not outcomes.is_failing)
            failed = [each for each in rest if each.code == code]
            yield _describe_pool(outcomes, code, failed, list_failure_times(pool, code))


def _find_outliers(endings: Sequence[Endings]) -> dict[str, list[Endings]]:
    """Return the workers that fail nearly all their runs, if their peers rarely fail in those workspaces."""
    by_worker: dict[str, list[Endings]] = defaultdict(list)
    for each in endings:
        by_worker[each.worker].append(each)
    outliers = {
        name: [each for each in own if each.may_be_workers_fault]
        for name, own in by_worker.items()
        if _count_faults(own) >= max(_MIN_WORKER_RUNS, _NEARLY_ALL * sum(each.runs for each in own))
    }
    workspaces = {each.workspace for own in outliers.values() for each in own}
    peers = [each for each in endings if each.worker not in outliers and each.workspace in workspaces]
    total = sum(each.runs for each in peers)
    return outliers if total >= _MIN_WORKER_RUNS and _count_faults(peers) <= _MAX_PEER_SHARE * total else {}


def _count_faults(endings: Iterable[Endings]) -> int:
    return sum(each.runs for each in endings if each.may_be_workers_fault)


def _count_errors(endings: Iterable[Endings]) -> Counter[str]:
    errors: Counter[str] = Counter()
    for each in endings:
        if each.code is not None:
            errors[each.code] += each.runs
    return errors


def _describe_outlier(failed: Sequence[Endings]) -> Problem:
    worker = failed[0].worker
    [(code, runs)] = _count_errors(failed).most_common(1)
    since = min(each.since for each in failed)
    return Problem(
        kind=ProblemKind.BROKEN_WORKER,
        cause=code,
        culprit=worker,
        pool=failed[0].pool,
        since=since,
        runs=runs,
        summary=f"worker {worker} failed {runs} run(s) with {_name_cause(code, failed)}, and its peers did not",
        commands=(
            format_command("worker", "cordon", worker),
            _format_requeue(["--worker", worker, "--error-code", code], since),
        ),
    )


def _describe_pool(outcomes: PoolOutcomes, code: str, failed: Sequence[Endings], times: Sequence[datetime]) -> Problem:
    """Describe a failing pool. Its incident goes back to the last pause in those failures."""
    since = min(each.since for each in failed)
    for earlier in times:
        if since - WINDOW < earlier < since:
            since = earlier
    workspaces = {each.workspace for each in failed}
    workspace = min(workspaces) if len(workspaces) == 1 else ""
    filters = ["--pool", outcomes.pool, "--error-code", code, *(["--workspace", workspace] if workspace else [])]
    return Problem(
        kind=ProblemKind.FAILING_POOL,
        cause=code,
        culprit=outcomes.pool,
        workspace=workspace,
        pool=outcomes.pool,
        since=since,
        runs=max(outcomes.errors[code], sum(each >= since for each in times)),
        summary=(
            f"{outcomes.errors[code]} of {outcomes.finished} recent runs in pool {outcomes.pool} "
            f"failed with {_name_cause(code, failed)}"
        ),
        commands=(_format_requeue(filters, since),),
    )


def _name_cause(code: str, failed: Sequence[Endings]) -> str:
    lacking = sum(each.runs for each in failed if each.lacked_command)
    return f"{code} (a command is missing)" if 2 * lacking > sum(each.runs for each in failed) else code


def find_silence(runs: Iterable[SilentRun]) -> Iterator[Problem]:
    """Yield one problem for the silent runs of each workspace and lane."""
    groups: dict[tuple[str, Lane], list[SilentRun]] = defaultdict(list)
    for run in sorted(runs, key=lambda each: each.since):
        groups[run.workspace, run.lane].append(run)
    minutes = SILENCE // timedelta(minutes=1)
    for (workspace, lane), silent in groups.items():
        ids = [run.id for run in silent[:_MAX_LISTED_RUNS]]
        yield Problem(
            kind=ProblemKind.SILENT_RUNS,
            culprit=lane.profile,
            workspace=workspace,
            pool=lane.pool,
            since=silent[0].since,
            runs=len(silent),
            summary=f"{len(silent)} run(s) of {lane} in workspace {workspace} were silent for {minutes} minutes",
            commands=(format_command("run", "cancel", "--force", "--wait", *ids), format_command("requeue", *ids)),
        )


def find_wake_chains(chains: Iterable[WakeChain]) -> Iterator[Problem]:
    """Yield a problem for each long chain."""
    for chain in (each for each in chains if each.length >= MIN_WAKE_CHAIN):
        yield Problem(
            kind=ProblemKind.WAKE_CHAIN,
            culprit=chain.sessions[0],
            workspace=chain.workspace,
            since=chain.since,
            runs=chain.length,
            summary=f"the agents of workspace {chain.workspace} have caused {chain.length} wakes in a row",
            commands=tuple(format_command("session", "pause", each) for each in chain.sessions[:_MAX_LISTED_RUNS]),
        )


def describe_quarantine(found: Tally) -> Problem:
    """Return the problem of a workspace's quarantined runs."""
    return Problem(
        kind=ProblemKind.QUARANTINE,
        cause="worker_lost",
        culprit=found.workspace,
        workspace=found.workspace,
        since=found.since,
        runs=found.count,
        summary=f"{found.count} run(s) of workspace {found.workspace} kept losing workers and are in quarantine",
        commands=(
            format_command("quarantine", "list", "--workspace", found.workspace),
            _format_requeue(["--workspace", found.workspace, "--recovery-state", "quarantined"], None),
        ),
    )


def describe_dead_letters(found: Tally) -> Problem:
    """Return the problem of a workspace's undeliverable messages and events."""
    return Problem(
        kind=ProblemKind.DEAD_LETTERS,
        culprit=found.workspace,
        workspace=found.workspace,
        since=found.since,
        summary=f"workspace {found.workspace} has {found.count} dead letter(s)",
        commands=(format_command("dead-letter", "list", "--workspace", found.workspace),),
    )


def describe_flood(backlog: Backlog, pool: str, since: datetime, slots: int) -> Problem:
    """Return the problem of a flood. The cure leaves half of the pool's slots to the other workspaces."""
    return Problem(
        kind=ProblemKind.FLOOD,
        culprit=backlog.workspace,
        workspace=backlog.workspace,
        pool=pool,
        since=since,
        runs=backlog.runs,
        summary=f"workspace {backlog.workspace} has {backlog.runs} queued runs, and fills pool {pool}",
        commands=(format_command("cap", "set", "workspace", backlog.workspace, str(max(slots // 2, 1))),),
    )


def format_command(*arguments: str) -> str:
    """Return an `oah` command that is safe to paste into a shell."""
    return shlex.join(("oah", *arguments))


def _format_requeue(filters: Sequence[str], since: datetime | None) -> str:
    start = () if since is None else ("--since", since.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
    return format_command("requeue", *filters, *start, "--yes")
