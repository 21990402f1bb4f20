"""Test stored pauses and caps and their effect on queued runs."""

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.group import ALL, Group, GroupKind, group_for_workspace
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.monitoring.wait_reasons import CapUsage
from oah.errors import InvalidRequest, NotFound
from oah.ports.store.access.audit import AuditFilter
from oah.ports.store.dispatch.pauses import SessionPaused
from oah.ports.store.protocol import AlreadyActive, NothingEligible
from tests.support.harnesses.store_driver import StoreDriver

DEFAULT_GROUP = group_for_workspace(DEFAULT_WORKSPACE)


def _audit_entries(store_driver: StoreDriver) -> list[tuple[str, str, str]]:
    return [
        (row.actor, row.action, row.subject)
        for row in store_driver.store.audit_log.list_audit_entries(AuditFilter()).items
    ][::-1]


def test_pause_is_idempotent(store_driver: StoreDriver) -> None:
    first = store_driver.store.pauses.pause_group(DEFAULT_GROUP, by="key:1", reason="night")
    assert store_driver.store.pauses.pause_group(DEFAULT_GROUP, by="key:2") == first
    assert (first.group, first.by, first.reason) == (DEFAULT_GROUP, "key:1", "night")
    store_driver.store.pauses.pause_group(ALL, by="key:1")
    assert [each.group for each in store_driver.store.pauses.list_pauses()] == [ALL, DEFAULT_GROUP]
    assert store_driver.store.pauses.resume_group(DEFAULT_GROUP, by="key:3")
    assert not store_driver.store.pauses.resume_group(DEFAULT_GROUP, by="key:3")
    assert [each.group for each in store_driver.store.pauses.list_pauses()] == [ALL]
    assert _audit_entries(store_driver) == [
        ("key:1", "workspace.paused", "default"),
        ("key:1", "all.paused", ""),
        ("key:3", "workspace.resumed", "default"),
    ]


def test_pause_rejects_unknown_workspace_and_invalid_reason(store_driver: StoreDriver) -> None:
    with pytest.raises(NotFound):
        store_driver.store.pauses.pause_group(group_for_workspace(WorkspaceId("none")), by="key:1")
    with pytest.raises(InvalidRequest):
        store_driver.store.pauses.pause_group(Group(GroupKind.POOL, "gpu"), by="key:1", reason="a\0b")


def test_set_and_drop_profile_and_global_caps(store_driver: StoreDriver) -> None:
    for limit in (3, 3, 5):
        assert (
            store_driver.store.pauses.set_cap(Group(GroupKind.PROFILE, "shell"), limit, by="key:1").max_active_runs
            == limit
        )
    store_driver.store.pauses.set_cap(ALL, 9, by="key:1")
    assert [(cap.group, cap.max_active_runs) for cap in store_driver.store.pauses.list_caps()] == [
        (ALL, 9),
        (Group(GroupKind.PROFILE, "shell"), 5),
    ]
    assert store_driver.store.pauses.drop_cap(ALL, by="key:2") and not store_driver.store.pauses.drop_cap(
        ALL, by="key:2"
    )
    assert [action for _, action, _ in _audit_entries(store_driver)] == [
        "profile.cap_set",
        "profile.cap_set",
        "all.cap_set",
        "all.cap_dropped",
    ]
    with pytest.raises(InvalidRequest):
        store_driver.store.pauses.set_cap(DEFAULT_GROUP, 3, by="key:1")


def test_wait_details_include_caps_and_pauses(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    for name in ("s1", "s2"):
        store_driver.submit(name, f"{name}-run")
    store_driver.start("s1")
    waiting = RunId("s2-run")
    assert (
        store_driver.store.wait_reasons.get_wait_details([waiting])[waiting].caps,
        store_driver.store.wait_reasons.get_wait_details([waiting])[waiting].pause,
    ) == ((), None)
    store_driver.store.pauses.set_cap(ALL, 7, by="key:1")
    store_driver.store.pauses.set_cap(Group(GroupKind.PROFILE, "shell"), 1, by="key:1")
    store_driver.store.pauses.set_cap(Group(GroupKind.PROFILE, "other"), 1, by="key:1")
    assert store_driver.store.wait_reasons.get_wait_details([waiting])[waiting].caps == (
        CapUsage(1, 1, GroupKind.PROFILE),
        CapUsage(1, 7, GroupKind.ALL),
    )
    for group in (Group(GroupKind.POOL, "gpu"), Group(GroupKind.PROFILE, "other"), Group(GroupKind.POOL, "default")):
        store_driver.store.pauses.pause_group(group, by="key:1")
    pause = store_driver.store.wait_reasons.get_wait_details([waiting])[waiting].pause
    assert pause is not None and pause.group == Group(GroupKind.POOL, "default")


@pytest.mark.parametrize(
    "group", [ALL, DEFAULT_GROUP, Group(GroupKind.POOL, "default"), Group(GroupKind.PROFILE, "shell")]
)
def test_sql_starts_nothing_that_is_paused(store_driver: StoreDriver, group: Group) -> None:
    """SQL enforces the pause regardless of the broker's state. Active runs continue."""
    store_driver.submit("s1", "a")
    store_driver.store.pauses.pause_group(group, by="key:1")
    assert store_driver.try_start(store_driver.claim("s1")) == [SessionPaused(SessionId("s1"))]
    assert store_driver.run("a").status is RunStatus.QUEUED and store_driver.run("a").attempt == 0
    store_driver.store.pauses.resume_group(group, by="key:1")
    started = store_driver.start("s1")
    store_driver.store.pauses.pause_group(group, by="key:1")
    assert isinstance(store_driver.try_start(store_driver.claim("s1"))[0], AlreadyActive)
    assert store_driver.settle(started).applied
    assert store_driver.try_start(store_driver.claim("s1")) == [NothingEligible(SessionId("s1"))]
    store_driver.audit()


def test_unrelated_pause_does_not_block_start(store_driver: StoreDriver) -> None:
    store_driver.store.pauses.pause_group(Group(GroupKind.POOL, "gpu"), by="key:1")
    store_driver.store.pauses.pause_group(Group(GroupKind.PROFILE, "python"), by="key:1")
    store_driver.submit("s1", "a")
    assert store_driver.start("s1").run.id == "a"
