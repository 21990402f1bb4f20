"""Authorize an agent to create child sessions and to submit, read and cancel child runs.

The agent authenticates with its run key, and its writes are fenced by its attempt. Unrelated resources are reported as
not found. Children belong to the run, so a later attempt inherits those of earlier attempts.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import cast

from oah.core.model.access import actor
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session, secret_names
from oah.core.options import INHERITED_HOSTS, SessionOptions
from oah.core.policy.access import admission
from oah.core.policy.delegation.inheritance import inherit_provider, limit_permissions
from oah.core.policy.isolation.hosts import require_within
from oah.core.policy.runs import children
from oah.core.policy.sessions.agent_options import child_permissions
from oah.core.policy.sessions.project_config import inherit_source
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import Forbidden, NotFound
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import RunFence, RunStore, Store
from oah.ports.store.sessions.children import ParentAttempt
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
        """The parent reference that fences child submits."""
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
        """Validate a child submit. Return it with this run as its parent, and a key scoped to this run.

        Raises `Forbidden`, `NotFound`, `InvalidRequest` or `Conflict` (`own_session`).
        """
        parent = children.resolve_parent(RunId(spec.parent_run_id) if spec.parent_run_id else None, self.fence.run_id)
        spec = spec.model_copy(update={"parent_run_id": parent})
        if spec.publish is not None:
            raise Forbidden("a child run cannot publish", code="child_repository")
        children.validate_child_run(spec.effective_class, spec.on_busy)
        self._get_accessible_session(session_id)
        key = admission.validate_idempotency_key(key)
        return spec, None if key is None else _scope_idempotency_key(parent, key)

    def create_session(
        self,
        spec: SessionSpec,
        key: str | None,
        *,
        clock: Clock,
        ids: Ids,
        agents: Callable[[str], frozenset[str]],
        rules: admission.Rules,
    ) -> tuple[Session, bool]:
        """Create a child session, and return it with whether the idempotency key was already used.

        Raises `Forbidden`, or any error from validating and storing the session.
        """
        lane = self.own.lane
        for name in spec.delegate_to:
            self.rules.reach.check(replace(lane, profile=name), lane)
        spec = spec.model_copy(update={"agent": spec.agent or lane.profile, "pool": spec.pool or lane.pool})
        if permissions := child_permissions(spec.permissions, self.own.options):
            spec = spec.model_copy(update={"permissions": permissions})
        inherited = self.own.options.get("allowed_hosts")
        require_within(spec.allowed_hosts, inherited, owner="the parent's session")
        if inherited is not None and spec.repository is not None and spec.repository.setup_hosts:
            repository = read_repository(self.store.repositories, self.own)
            limit = [*inherited, *(() if repository is None else repository.setup_hosts)]
            require_within(spec.repository.setup_hosts, limit, owner="the parent's session")
        session = sessions.prepare(
            self.store,
            clock,
            ids,
            spec,
            workspace_id=self.workspace_id,
            agents=agents,
            rules=rules,
            use_defaults=False,
            by=actor.of_run(self.fence.run_id),
        )
        self.rules.reach.check(session.lane, lane)
        worktree = None if spec.worktree is None else session.worktree
        children.validate_child_repository(session, self.own)
        children.validate_child_session(secret_names(session), worktree, self.own, wake=spec.wake)
        if session.worktree is not None and not children.has_repository(session.worktree, self.own):
            session = replace(session, worktree=None)  # drop the workspace's default worktree
        session = inherit_provider(limit_permissions(session, self.own, rules), self.own, rules)
        agent = session.lane.profile
        with_source = inherit_source(
            session, self.own, rules.agent_options.get(agent), has_model=agent in rules.providers
        )
        session = replace(session, parent_run_id=self.fence.run_id, options=with_source)
        if inherited is not None:
            options = {"allowed_hosts": inherited, **session.options, INHERITED_HOSTS: True}
            session = replace(session, options=cast(SessionOptions, options))
        if admission.validate_idempotency_key(key) is not None:
            session = replace(session, id=SessionId(f"ses_{_digest(self.fence.run_id, str(key))[:26]}"))
        return self.store.child_runs.open_child_session(session, self.parent)


def load_parent_scope(store: Store, fence: RunFence, rules: ChildRunRules) -> ParentScope:
    """Load the scope of the attempt identified by `fence`. Raises `NotFound` or `Unavailable`."""
    return ParentScope(store, fence, rules, store.sessions.get_session(fence.session_id, None))


def get_child_run(store: RunStore, parent: RunId, run_id: RunId) -> Run:
    """Return a child of `parent`. Raises `NotFound` if the run is missing or has another parent."""
    run = store.get_run(run_id, None)
    if run.parent_run_id != parent:
        raise NotFound(f"run {run_id} not found")
    return run


def _scope_idempotency_key(run_id: RunId, key: str) -> str:
    """Prefix an idempotency key so that it cannot collide with another run's keys."""
    return f"{run_id}:{_digest(run_id, key)}"


def _digest(run_id: RunId, key: str) -> str:
    return hashlib.sha256(f"{run_id}\n{key}".encode()).hexdigest()
