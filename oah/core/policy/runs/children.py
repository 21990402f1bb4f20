"""Limit the child runs and sessions that an agent can create.

`oah.core.policy.delegation.child_fields` limits the fields of each child. The workspace's quotas, rate limits and caps
also apply.

The limits are exact under concurrent requests, because children are counted under the lock of the parent's session.
"""

from dataclasses import dataclass

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId
from oah.core.model.sessions.session import Session
from oah.errors import Conflict, Forbidden, LimitReached, RequestError

ANY = "*"
MAX_TREE_DEPTH = 64
"""Upper bound for the configured depth. Ancestor lookups stop after this many levels."""


@dataclass(frozen=True, slots=True)
class ChildBounds:
    """Limits on a tree of runs.

    Attributes:
        depth: Maximum ancestors of a run.
        live: Maximum queued or active children per run.
        in_all: Maximum total children per run, and maximum sessions that it creates.
    """

    depth: int = 5
    live: int = 32
    in_all: int = 1_000


@dataclass(frozen=True, slots=True)
class ChildAllowlist:
    """Agents and pools that children may use in addition to the parent's. `*` allows any."""

    agents: frozenset[str] = frozenset()
    pools: frozenset[str] = frozenset()

    def check(self, lane: Lane, own: Lane) -> None:
        """Check that a child may use the lane.

        Raises:
            Forbidden: With code `child_agent` or `child_pool`.
        """
        if lane.profile != own.profile and not self.agents & {lane.profile, ANY}:
            raise Forbidden(
                f"agent '{own.profile}' is not allowed to start agent '{lane.profile}'",
                code="child_agent",
                hint="allow it with OAH_CHILDREN__AGENTS on the API server",
            )
        if lane.pool != own.pool and not self.pools & {lane.pool, ANY}:
            raise Forbidden(
                f"an agent in pool '{own.pool}' is not allowed to start runs in pool '{lane.pool}'",
                code="child_pool",
                hint="allow it with OAH_CHILDREN__POOLS on the API server",
            )


@dataclass(frozen=True, slots=True)
class ParentCounts:
    """A parent run's number of ancestors (`depth`), unfinished children and total children."""

    depth: int
    live: int
    in_all: int


def find_child_limit_error(family: ParentCounts, bounds: ChildBounds) -> RequestError | None:
    """Return an error if another child would exceed a limit, otherwise None."""
    if family.depth + 1 > bounds.depth:
        return Conflict(
            f"this run has {family.depth} ancestors; a child would exceed the depth limit", code="tree_too_deep"
        )
    if family.in_all >= bounds.in_all:
        return Conflict(f"a run may start at most {bounds.in_all} child runs", code="too_many_children")
    if family.live >= bounds.live:
        return LimitReached(
            f"this run has reached its limit of {bounds.live} queued or active children",
            code="too_many_live_children",
            hint="retry after some have finished",
        )
    return None


def resolve_parent(requested: str | None, own: RunId) -> RunId:
    """Return the calling run as the parent of a new child.

    Raises:
        Forbidden: With code `not_its_child`, if a different parent was requested.
    """
    if requested is not None and requested != own:
        raise Forbidden(
            "a run key can only start children of its own run", code="not_its_child", hint="omit parent_run_id"
        )
    return own


def can_submit_to(session: Session, own: Session, run_id: RunId) -> bool:
    """Return whether the run may submit to a session. If not, callers must not reveal that it exists.

    Raises:
        Conflict: With code `own_session`. A child in its parent's session would deadlock with the parent.
    """
    if session.id == own.id:
        raise Conflict(
            "a child cannot use its parent's session: it could not start until the parent finished",
            code="own_session",
            hint="open a separate session for the child",
        )
    return session.parent_run_id == run_id
