"""What the agent of a run does with runs below its own: opens sessions for them, submits, sees and ends them.

It is known by the key of its attempt. What is none of its children is to it as what does not exist; what it writes is
fenced by the attempt. Children belong to the run: those that an earlier attempt has started are the later one's, too.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.run import Run
from oah.core.model.session import Session
from oah.core.policy import admission, children
from oah.errors import NotFound
from oah.ports.children import ParentAttempt
from oah.ports.clock import Clock, Ids
from oah.ports.store import RunFence, RunStore, Store
from oah.services import sessions
from oah.services.submit import SubmitRequest


@dataclass(frozen=True, slots=True)
class ChildRunRules:
    """Of a deployment."""

    bounds: children.ChildBounds = field(default_factory=children.ChildBounds)
    reach: children.ChildAllowlist = field(default_factory=children.ChildAllowlist)


@dataclass(frozen=True, slots=True)
class ParentScope:
    """One attempt's agent and what is below it."""

    store: Store
    fence: RunFence
    rules: ChildRunRules
    own: Session
    """The session of the attempt."""

    @property
    def workspace_id(self) -> WorkspaceId:
        """Of all of it."""
        return self.own.workspace_id

    @property
    def parent(self) -> ParentAttempt:
        """What its submits are fenced by."""
        fence = self.fence
        return ParentAttempt(fence.session_id, fence.run_id, fence.attempt, fence.token, self.rules.bounds)

    def session(self, session_id: SessionId) -> Session:
        """One that the run has opened. Raises NotFound."""
        if session_id == self.own.id:
            raise NotFound(f"no session {session_id}")
        return self._get_accessible_session(session_id)

    def _get_accessible_session(self, session_id: SessionId) -> Session:
        session = self.store.sessions.get_session(session_id, self.workspace_id)
        if not children.can_submit_to(session, self.own, self.fence.run_id):
            raise NotFound(f"no session {session_id}")
        return session

    def prepare_submit(self, asked: SubmitRequest) -> SubmitRequest:
        """A submit as the child that it will be; its idempotency key is one of this run's own. Raises Forbidden,
        NotFound, Conflict ``own_session``, InvalidRequest."""
        children.resolve_parent(asked.parent_run_id, self.fence.run_id)
        children.validate_child_run(asked.run_class, asked.on_busy)
        self._get_accessible_session(asked.session_id)
        key = admission.validate_idempotency_key(asked.idempotency_key)
        return replace(asked, idempotency_key=None if key is None else _scope_idempotency_key(self.fence.run_id, key))

    def create_session(
        self,
        asked: sessions.SessionRequest,
        key: str | None,
        *,
        clock: Clock,
        ids: Ids,
        agents: Callable[[], frozenset[str]],
        rules: admission.Rules,
    ) -> tuple[Session, bool]:
        """A session for a child, and whether this run has opened it before under this idempotency key. Raises what
        ``sessions.create`` raises, Forbidden, and what the store's ``open_child_session`` raises."""
        if asked.workspace_id != self.workspace_id:
            raise NotFound(f"no workspace '{asked.workspace_id[:80]}'")
        session = sessions.prepare(self.store.access, clock, ids, asked, agents=agents, rules=rules)
        self.rules.reach.check(session.lane, self.own.lane)
        children.validate_child_session(asked.env, asked.worktree, self.own, wake=asked.wake)
        if session.worktree is not None and not children.has_repository(session.worktree, self.own):
            session = replace(session, worktree=None)  # the workspace says so, not the agent
        session = replace(session, parent_run_id=self.fence.run_id)
        if admission.validate_idempotency_key(key) is not None:
            session = replace(session, id=SessionId(f"ses_{_digest(self.fence.run_id, str(key))[:26]}"))
        return self.store.child_runs.open_child_session(session, self.parent)


def load_parent_scope(store: Store, fence: RunFence, rules: ChildRunRules) -> ParentScope:
    """Of the agent that a run's key names. Raises NotFound, Unavailable."""
    return ParentScope(store, fence, rules, store.sessions.get_session(fence.session_id, None))


def get_child_run(store: RunStore, parent: RunId, run_id: RunId) -> Run:
    """A run that has this parent. Raises NotFound, as for one that does not exist."""
    run = store.get_run(run_id, None)
    if run.parent_run_id != parent:
        raise NotFound(f"no run {run_id}")
    return run


def _scope_idempotency_key(run_id: RunId, key: str) -> str:
    """Within the workspace; keys of a run are no other's."""
    return f"{run_id}:{_digest(run_id, key)}"


def _digest(run_id: RunId, key: str) -> str:
    return hashlib.sha256(f"{run_id}\n{key}".encode()).hexdigest()
