"""Circuit breakers, which keep one fault outside the tasks from failing every run.

A *circuit* is something that several sessions of one workspace depend on: a model provider with one key, a git server
with one credential, another repository that they get a copy of, or one worker. Its *breaker* counts consecutive
failures. While the breaker is open, those sessions stay away from the circuit, except for *trials*. A program that
cannot start at all has a `WorkerFault` instead.

A worker may fail with only one *dependency*: one model or one repository, used with one credential.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId

ANY_SESSION = "*"
NO_DEPENDENCY = ""
"""Stands for the dependency of a failure that names none, such as a crash of the agent program."""


class CircuitKind(StrEnum):
    """The system behind a circuit."""

    PROVIDER = "provider"
    REPOSITORY = "repository"
    COPY = "copy"
    WORKER = "worker"


@dataclass(frozen=True, slots=True, kw_only=True)
class Circuit:
    """One session's use of an outside system or a worker.

    Attributes:
        id: A digest of the workspace, the address and the credential.
        subject: The name of the profile or the repository.
        scope: The pool with the model or the repository. A credential may fail in only one scope. A worker's scope
            is its lane.
        secrets: The names of the secrets with the credential.
        variables: The session's variables that `id` covers, so that a process without the profile can compute it.
        pushes: Whether the session's runs push to the repository.
        traits: The session's ID and a digest of each of its variables, as `NAME=VALUE`. A breaker's circuit has the
            traits that all its failed sessions share, and the breaker covers only sessions that have them too.
            The traits of a worker's circuit describe the dependencies that the attempt has used.
    """

    id: str
    kind: CircuitKind
    workspace_id: WorkspaceId
    subject: str
    scope: str
    secrets: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    pushes: bool = False
    traits: frozenset[str] = frozenset()
    worker_id: WorkerId | None = None


@dataclass(frozen=True, slots=True)
class Host:
    """A worker, and the lane from which it has claimed a run."""

    worker_id: WorkerId
    lane: Lane


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """An attempt that failed because of a circuit.

    Attributes:
        started_at: The start of the attempt.
        is_repeatable: Whether the attempt had no effect, so that its run may return to the queue.
        follows_work: Whether a run needs the circuit only after its agent has worked, as for a push.
        max_delay: The longest time for which the breaker may delay a run.
        dependency: For a worker's circuit, the dependency that has failed.
        host: For an outside system's circuit, the worker that has made the attempt.
    """

    circuit: Circuit
    session_id: SessionId
    run_id: RunId
    code: str
    started_at: datetime
    is_repeatable: bool
    follows_work: bool
    max_delay: timedelta
    dependency: str = NO_DEPENDENCY
    host: Host | None = None


@dataclass(frozen=True, slots=True)
class TrialPlan:
    """The `sessions` that may pass an open breaker. One more may at `until`, and the next one `interval` after that."""

    until: datetime
    interval: timedelta
    sessions: tuple[SessionId, ...] = ()


@dataclass(frozen=True, slots=True)
class PeerSuccess:
    """The `dependencies` with which a worker fails and its peers have succeeded, for the first time `at`.

    `is_confirmed` means that the worker has failed with one of them again, which an ended outage cannot explain.
    """

    at: datetime
    dependencies: frozenset[str] = frozenset({NO_DEPENDENCY})
    is_confirmed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Breaker:
    """The consecutive failures of a circuit. A healthy circuit has no breaker.

    Attributes:
        plan: The trials of an open breaker, or None while it is closed.
        is_general: Whether several scopes have failed. Otherwise the breaker covers only `circuit.scope`.
        follows_work: Whether only pushes have failed. The breaker then covers only sessions that push.
        since: The time of the first failure.
        failed_at: The time of the last failure.
        tried_at: The latest start of a failed attempt. A secret that has changed since then is untried.
        failed_runs: The latest runs that have failed.
        excused_runs: The runs that failed before the circuit's last success. If one fails again, that is its own fault.
        rejected_at: The latest start of an attempt whose credential was rejected, unless the secret has changed since.
        avoided_host: The worker that leaves an outside system's next trial to a peer.
        dependencies: The latest dependencies with which this breaker's worker has failed.
        outdone: The success of other workers with the work that this breaker's worker fails.
    """

    circuit: Circuit
    plan: TrialPlan | None
    code: str
    is_general: bool
    follows_work: bool
    failures: int
    since: datetime
    failed_at: datetime
    tried_at: datetime
    max_delay: timedelta
    failed_runs: tuple[RunId, ...] = ()
    excused_runs: tuple[RunId, ...] = ()
    rejected_at: datetime | None = None
    avoided_host: Host | None = None
    dependencies: tuple[str, ...] = (NO_DEPENDENCY,)
    outdone: PeerSuccess | None = None

    @property
    def host(self) -> Host | None:
        """The worker that the breaker may keep from its runs, if any."""
        worker_id = self.circuit.worker_id
        return Host(worker_id, Lane.parse(self.circuit.scope)) if worker_id else self.avoided_host

    @property
    def is_open(self) -> bool:
        """Whether the breaker is open, and so delays runs."""
        return self.plan is not None

    @property
    def trials(self) -> tuple[SessionId, ...]:
        """The sessions that may start although the breaker is open, the latest last."""
        return self.plan.sessions if self.plan else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerFault:
    """A fault that keeps a profile from starting on a worker, even without a session's settings.

    `runs` is the number of runs that have hit the fault.
    """

    code: str
    reason: str
    since: datetime
    runs: int


@dataclass(frozen=True, slots=True)
class AvoidedRuns:
    """A workspace's sessions in a lane, of which a worker claims only `trial` and `others`.

    `trial` is a session's ID, or `ANY_SESSION`. `others` are ready sessions that do not use the failing dependency.
    """

    lane: Lane
    workspace_id: WorkspaceId
    trial: str | None = None
    others: tuple[SessionId, ...] = ()
