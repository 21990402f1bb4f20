"""Circuit breakers, which keep one fault outside the tasks from failing every run.

A *circuit* is something that several sessions of one workspace depend on: a model provider with one key, or a git
server with one credential. Its *breaker* counts consecutive failures. While the breaker is open, those sessions wait,
and one at a time starts as a *trial*. A worker's own program has a `WorkerFault` instead, and
failures that only one worker has lead to an `Avoidance`.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from oah.core.model.ids import SessionId, WorkerId, WorkspaceId


class CircuitKind(StrEnum):
    """The outside system of a circuit."""

    PROVIDER = "provider"
    REPOSITORY = "repository"


@dataclass(frozen=True, slots=True, kw_only=True)
class Circuit:
    """One session's use of an outside system.

    Attributes:
        id: A digest of the workspace, the address and the credential.
        subject: The name of the profile or the repository.
        scope: The pool with the model or the repository. A credential may fail in only one scope.
        secrets: The names of the secrets with the credential.
        variables: The session's variables that `id` covers, so that a process without the profile can compute it.
        pushes: Whether the session's runs push to the repository.
        traits: The session's ID and a digest of each of its variables, as `NAME=VALUE`. A breaker's circuit has the
            traits that all its failed sessions share, and the breaker covers only sessions that have them too.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """An attempt that failed because of a circuit.

    Attributes:
        started_at: The start of the attempt.
        is_repeatable: Whether the attempt had no effect, so that its run may return to the queue.
        follows_work: Whether a run needs the circuit only after its agent has worked, as for a push.
        max_delay: The longest time for which the breaker may delay a run.
    """

    circuit: Circuit
    session_id: SessionId
    worker_id: WorkerId
    code: str
    started_at: datetime
    is_repeatable: bool
    follows_work: bool
    max_delay: timedelta


@dataclass(frozen=True, slots=True)
class Counting:
    """The breaker is closed. It lists the session of each of the latest failures since the last success."""

    sessions: tuple[SessionId, ...]


@dataclass(frozen=True, slots=True)
class Waiting:
    """The breaker is open, and the next trial starts at `until`, which is `interval` after the last one."""

    until: datetime
    interval: timedelta


@dataclass(frozen=True, slots=True)
class Trying:
    """The breaker is open, but `sessions` may start as trials.

    If no trial has a result by `until`, one more session may start.
    """

    until: datetime
    interval: timedelta
    sessions: tuple[SessionId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Breaker:
    """The consecutive failures of a circuit. A healthy circuit has no breaker.

    Attributes:
        is_general: Whether several scopes have failed. Otherwise the breaker covers only `circuit.scope`.
        follows_work: Whether only pushes have failed. The breaker then covers only sessions that push.
        since: The time of the first failure.
        failed_at: The time of the last failure.
        tried_at: The latest start of a failed attempt. A secret that has changed since then is untried.
        sole_worker: The worker of all failures, or None if several workers have failed.
    """

    circuit: Circuit
    state: Counting | Waiting | Trying
    code: str
    is_general: bool
    follows_work: bool
    failures: int
    since: datetime
    failed_at: datetime
    tried_at: datetime
    max_delay: timedelta
    sole_worker: WorkerId | None = None

    @property
    def is_open(self) -> bool:
        """Whether the breaker is open, and so delays runs."""
        return not isinstance(self.state, Counting)

    @property
    def trials(self) -> tuple[SessionId, ...]:
        """The sessions that may start although the breaker is open, the latest last."""
        return self.state.sessions if isinstance(self.state, Trying) else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerFault:
    """A fault that keeps a profile from starting on a worker, even without a session's settings.

    `runs` is the number of runs that have hit the fault.
    """

    code: str
    reason: str
    since: datetime
    runs: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Avoidance:
    """A workspace's profile that a worker keeps failing, and therefore leaves to its peers.

    Attributes:
        workspace: The workspace's name.
        runs: The number of attempts that have failed in a row.
        is_confirmed: Whether a peer has succeeded between those failures, which shows that the worker is at fault.
    """

    workspace_id: WorkspaceId
    workspace: str
    profile: str
    code: str
    since: datetime
    runs: int
    is_confirmed: bool
