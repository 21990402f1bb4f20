"""Test stored pauses and caps and their effect on queued runs."""

from __future__ import annotations

import pytest

from oah.core.model.group import ALL, Group, GroupKind, group_for_pool, group_for_profile, group_for_workspace
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.run import RunStatus
from oah.core.model.workspace import DEFAULT_WORKSPACE
from oah.core.policy.wait_reasons import CapUsage
from oah.errors import InvalidRequest, NotFound
from oah.ports.store.audit import AuditFilter
from oah.ports.store.pauses import SessionPaused
from oah.ports.store.protocol import AlreadyActive, NothingEligible
from tests.support.store_driver import StoreDriver

OURS = group_for_workspace(DEFAULT_WORKSPACE)


def _audit_entries(clerk: StoreDriver) -> list[tuple[str, str, str]]:
    return [
        (row.actor, row.action, row.subject) for row in clerk.store.audit_log.list_audit_entries(AuditFilter()).items
    ][::-1]


def test_pause_is_idempotent(clerk: StoreDriver) -> None:
    first = clerk.store.pauses.pause_group(OURS, by="key:1", reason="night")
    assert clerk.store.pauses.pause_group(OURS, by="key:2") == first
    assert (first.group, first.by, first.reason) == (OURS, "key:1", "night")
    clerk.store.pauses.pause_group(ALL, by="key:1")
    assert [each.group for each in clerk.store.pauses.list_pauses()] == [ALL, OURS]
    assert clerk.store.pauses.resume_group(OURS, by="key:3")
    assert not clerk.store.pauses.resume_group(OURS, by="key:3")
    assert [each.group for each in clerk.store.pauses.list_pauses()] == [ALL]
    assert _audit_entries(clerk) == [
        ("key:1", "workspace.paused", "default"),
        ("key:1", "all.paused", ""),
        ("key:3", "workspace.resumed", "default"),
    ]


def test_pause_rejects_unknown_workspace_and_invalid_reason(clerk: StoreDriver) -> None:
    with pytest.raises(NotFound):
        clerk.store.pauses.pause_group(group_for_workspace(WorkspaceId("none")), by="key:1")
    with pytest.raises(InvalidRequest):
        clerk.store.pauses.pause_group(group_for_pool("gpu"), by="key:1", reason="a\0b")


def test_set_and_drop_profile_and_global_caps(clerk: StoreDriver) -> None:
    for most in (3, 3, 5):
        assert clerk.store.pauses.set_cap(group_for_profile("shell"), most, by="key:1").max_active_runs == most
    clerk.store.pauses.set_cap(ALL, 9, by="key:1")
    assert [(cap.group, cap.max_active_runs) for cap in clerk.store.pauses.list_caps()] == [
        (ALL, 9),
        (group_for_profile("shell"), 5),
    ]
    assert clerk.store.pauses.drop_cap(ALL, by="key:2") and not clerk.store.pauses.drop_cap(ALL, by="key:2")
    assert [action for _, action, _ in _audit_entries(clerk)] == [
        "profile.cap_set",
        "profile.cap_set",
        "all.cap_set",
        "all.cap_dropped",
    ]
    with pytest.raises(InvalidRequest):
        clerk.store.pauses.set_cap(OURS, 3, by="key:1")


def test_wait_details_include_caps_and_pauses(clerk: StoreDriver) -> None:
    clerk.session("s2")
    for name in ("s1", "s2"):
        clerk.submit(name, f"{name}-run")
    clerk.start("s1")
    waiting = RunId("s2-run")
    assert (
        clerk.store.wait_reasons.get_wait_details([waiting])[waiting].caps,
        clerk.store.wait_reasons.get_wait_details([waiting])[waiting].pause,
    ) == ((), None)
    clerk.store.pauses.set_cap(ALL, 7, by="key:1")
    clerk.store.pauses.set_cap(group_for_profile("shell"), 1, by="key:1")
    clerk.store.pauses.set_cap(group_for_profile("other"), 1, by="key:1")
    assert clerk.store.wait_reasons.get_wait_details([waiting])[waiting].caps == (
        CapUsage(1, 1, GroupKind.PROFILE),
        CapUsage(1, 7, GroupKind.ALL),
    )
    for group in (group_for_pool("gpu"), group_for_profile("other"), group_for_pool("default")):
        clerk.store.pauses.pause_group(group, by="key:1")
    pause = clerk.store.wait_reasons.get_wait_details([waiting])[waiting].pause
    assert pause is not None and pause.group == Group(GroupKind.POOL, "default")


@pytest.mark.parametrize("group", [ALL, OURS, group_for_pool("default"), group_for_profile("shell")])
def test_sql_starts_nothing_that_is_paused(clerk: StoreDriver, group: Group) -> None:
    """SQL enforces the pause regardless of the broker's state. Active runs continue."""
    clerk.submit("s1", "a")
    clerk.store.pauses.pause_group(group, by="key:1")
    assert clerk.try_start(clerk.claim("s1")) == [SessionPaused(SessionId("s1"))]
    assert clerk.run("a").status is RunStatus.QUEUED and clerk.run("a").attempt == 0
    clerk.store.pauses.resume_group(group, by="key:1")
    started = clerk.start("s1")
    clerk.store.pauses.pause_group(group, by="key:1")
    assert isinstance(clerk.try_start(clerk.claim("s1"))[0], AlreadyActive)
    assert clerk.settle(started).applied, "what runs goes on"
    assert clerk.try_start(clerk.claim("s1")) == [NothingEligible(SessionId("s1"))]
    clerk.audit()


def test_unrelated_pause_does_not_block_start(clerk: StoreDriver) -> None:
    clerk.store.pauses.pause_group(group_for_pool("gpu"), by="key:1")
    clerk.store.pauses.pause_group(group_for_profile("python"), by="key:1")
    clerk.submit("s1", "a")
    clerk.start("s1")
