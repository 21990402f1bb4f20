"""Tests for limits and permissions on child runs."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.home import Worktree
from oah.core.policy.runs import children
from oah.core.policy.runs.children import ChildAllowlist, ChildBounds, ParentCounts
from oah.errors import Conflict, Forbidden, LimitReached

RUN = RunId("run_a")
OWN = Session(
    SessionId("ses_own"),
    WorkspaceId("ws"),
    Lane("default", "claude"),
    SessionState.OPEN,
    datetime(2026, 1, 1, tzinfo=UTC),
    env={"TOKEN": {"secret": "git"}, "PLAIN": "x"},
    worktree=Worktree(repo="/src/app"),
)


@pytest.mark.parametrize(
    ("family", "code", "kind"),
    [
        (ParentCounts(0, 0, 0), None, None),
        (ParentCounts(1, 1, 3), None, None),
        (ParentCounts(2, 0, 0), "tree_too_deep", Conflict),
        (ParentCounts(0, 2, 2), "too_many_live_children", LimitReached),
        (ParentCounts(0, 0, 4), "too_many_children", Conflict),
        (ParentCounts(0, 2, 4), "too_many_children", Conflict),
    ],
)
def test_tree_depth_and_child_counts_are_limited(family: ParentCounts, code: str | None, kind: type | None) -> None:
    refused = children.find_child_limit_error(family, ChildBounds(depth=2, live=2, in_all=4))
    assert (refused and refused.code, refused and type(refused)) == (code, kind)


def test_zero_depth_forbids_children() -> None:
    refused = children.find_child_limit_error(ParentCounts(0, 0, 0), ChildBounds(depth=0))
    assert refused is not None and refused.code == "tree_too_deep"


def test_parent_must_be_calling_run() -> None:
    assert children.resolve_parent(None, RUN) == RUN == children.resolve_parent("run_a", RUN)
    with pytest.raises(Forbidden) as caught:
        children.resolve_parent("run_b", RUN)
    assert caught.value.code == "not_its_child"


def test_run_may_submit_only_to_child_sessions() -> None:
    with pytest.raises(Conflict) as caught:
        children.can_submit_to(OWN, OWN, RUN)
    assert caught.value.code == "own_session" and caught.value.hint
    other = replace(OWN, id=SessionId("ses_b"))
    assert not children.can_submit_to(other, OWN, RUN)
    assert not children.can_submit_to(replace(other, parent_run_id=RunId("run_b")), OWN, RUN)
    assert children.can_submit_to(replace(other, parent_run_id=RUN), OWN, RUN)


def test_other_agents_and_pools_require_allowlist() -> None:
    own, shell, far = OWN.lane, Lane("default", "shell"), Lane("far", "claude")
    ChildAllowlist().check(own, own)
    for lane, code in ((shell, "child_agent"), (far, "child_pool")):
        with pytest.raises(Forbidden) as caught:
            ChildAllowlist().check(lane, own)
        assert caught.value.code == code and "OAH_CHILDREN__" in str(caught.value.hint)
    named = ChildAllowlist(frozenset({"shell"}), frozenset({"far"}))
    named.check(Lane("far", "shell"), own)
    with pytest.raises(Forbidden):
        named.check(Lane("far", "python"), own)
    ChildAllowlist(frozenset({"*"}), frozenset({"*"})).check(Lane("anywhere", "anything"), own)
