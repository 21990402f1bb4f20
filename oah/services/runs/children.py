"""Authorize an agent to create child sessions and to submit, read and cancel child runs.

The agent authenticates with its run key, and its writes are fenced by its attempt. Unrelated resources are reported as
not found. Children belong to the run, so a later attempt inherits those of earlier attempts.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.policy.access import admission
from oah.core.policy.delegation.child_fields import Parent, derive_child, derive_child_run
from oah.core.policy.runs import children
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import NotFound
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import RunFence, RunStore
from oah.ports.store.sessions.children import ParentAttempt
from oah.ports.store.store import Store
from oah.services.repositories.definitions import read_repository
from oah.services.runs import sessions


@dataclass(frozen=True, slots=True)
class ChildRunRules:
    """Deployment-wide limits on child runs."""

    bounds: children.ChildBounds = field(default_factory=children.ChildBounds)
    reach: children.ChildAllowlist = field(default_factory=children.ChildAllowlist)


@dataclass(frozen=True, slots=True)
class ParentScope:
    """The child sessions and runs that one attempt may access."""

    store: Store
    fence: RunFence
    rules: ChildRunRules
    own: Session
    """The attempt's own session."""

    @property
    def workspace_id(self) -> WorkspaceId:
        """The workspace shared by the parent and its children."""
        return self.own.workspace_id

    @property
    def parent(self) -> ParentAttempt:
        """The parent attempt's identity, with which SQL rejects a child's submit once that attempt has ended."""
        fence = self.fence
        return ParentAttempt(fence.session_id, fence.run_id, fence.attempt, fence.token, self.rules.bounds)

    def session(self, session_id: SessionId) -> Session:
        """Return a session created by this run. Raises `NotFound` for any other."""
        if session_id == self.own.id:
            raise NotFound(f"session {session_id} not found")
        return self._get_accessible_session(session_id)

    def _get_accessible_session(self, session_id: SessionId) -> Session:
        session = self.store.sessions.get_session(session_id, self.workspace_id)
        if not children.can_submit_to(session, self.own, self.fence.run_id):
            raise NotFound(f"session {session_id} not found")
        return session

    def prepare_submit(self, spec: RunSpec, session_id: SessionId, key: str | None) -> tuple[RunSpec, str | None]:
        """Validate a request for a child run, and return the adjusted specification and idempotency key.

        The specification names this run as the parent. The key is prefixed with this run's ID. Raises `Forbidden`,
        `NotFound`, `InvalidRequest` or `Conflict` (`own_session`).
        """
        parent = self.fence.run_id
        spec = derive_child_run(spec, parent)
        self._get_accessible_session(session_id)
        key = admission.validate_idempotency_key(key)
        return spec, None if key is None else _scope_idempotency_key(parent, key)

    def describe_parent(self, rules: admission.AdmissionRules) -> Parent:
        """Return the limits on this run's child sessions."""
        repository = read_repository(self.store.repositories, self.own)
        return Parent(
            session=self.own,
            run_id=self.fence.run_id,
            reach=self.rules.reach,
            setup_hosts=() if repository is None else repository.setup_hosts,
            rules=rules,
        )

    def create_session(
        self,
        spec: SessionSpec,
        key: str | None,
        *,
        clock: Clock,
        ids: Ids,
        agents: Callable[[str], frozenset[str]],
        rules: admission.AdmissionRules,
    ) -> tuple[Session, bool]:
        """Create a child session, and return it with whether the idempotency key was already used.

        Raises `Forbidden`, or any error from validating and storing the session.
        """
        lane = self.own.lane
        spec = spec.model_copy(update={"agent": spec.agent or lane.profile, "pool": spec.pool or lane.pool})
        session = sessions.prepare(
            self.store,
            clock,
            ids,
            spec,
            workspace_id=self.workspace_id,
            agents=agents,
            rules=rules,
            use_defaults=False,
        )
        if spec.worktree is None and not _shares_worktree(session, self.own):
            session = replace(session, worktree=None)  # drop the workspace's default worktree
        session = derive_child(session, self.describe_parent(rules))
        if admission.validate_idempotency_key(key) is not None:
            session = replace(session, id=SessionId(f"ses_{_digest(self.fence.run_id, str(key))[:26]}"))
        return self.store.child_runs.open_child_session(session, self.parent)


def load_parent_scope(store: Store, fence: RunFence, rules: ChildRunRules) -> ParentScope:
    """Load the scope of the attempt identified by `fence`. Raises `NotFound` or `Unavailable`."""
    return ParentScope(store, fence, rules, store.sessions.get_acting_session(fence.session_id, None))


def get_child_run(store: RunStore, parent: RunId, run_id: RunId) -> Run:
    """Return a child of `parent`. Raises `NotFound` if the run is missing or has another parent."""
    run = store.get_run(run_id, None)
    if run.parent_run_id != parent:
        raise NotFound(f"run {run_id} not found")
    return run


def _shares_worktree(child: Session, parent: Session) -> bool:
    return child.worktree is not None and parent.worktree is not None and child.worktree.repo == parent.worktree.repo


def _scope_idempotency_key(run_id: RunId, key: str) -> str:
    """Prefix an idempotency key so that it cannot collide with another run's keys."""
    return f"{run_id}:{_digest(run_id, key)}"


def _digest(run_id: RunId, key: str) -> str:
    return hashlib.sha256(f"{run_id}\n{key}".encode()).hexdigest()
