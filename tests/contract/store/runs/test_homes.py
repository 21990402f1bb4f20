"""Test session worktrees, home retention and host binding in SQL."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.core.model.ids import SessionId
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.artifact import home_archive_prefix
from oah.core.model.storage.home import HomeMode, SessionHome, Worktree
from oah.core.model.storage.path_moves import PathMoves
from oah.core.policy.maintenance.retention import RetentionKind, RetentionRules
from oah.ports.homes import SessionDirectory
from oah.ports.store.maintenance.retention import RemovableSessions
from oah.ports.store.protocol import (
    AlreadyActive,
    NothingEligible,
    SessionHeld,
    SessionOnOtherHost,
    Settlement,
    StartReply,
)
from oah.ports.store.store import Store
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.home_cleanup import HomeCleanup
from tests.support.harnesses.retention import age, age_all, prune
from tests.support.harnesses.store_driver import StoreDriver, fence_of, started

S1, S2, GONE = SessionId("s1"), SessionId("s2"), SessionId("gone")
DAY = timedelta(days=1)
LOCAL = SessionHome(mode=HomeMode.LOCAL, host="h1", place="p1", cwd="/w")
KEY = home_archive_prefix(S1) + "00000001-x.tar"
PACKED = SessionHome(mode=HomeMode.ARCHIVED, host="h1", place="p1", cwd="/w", archive=KEY, generation=1)


def complete_run(store: Store, store_driver: StoreDriver, home: SessionHome, session: str = "s1") -> None:
    store_driver.submit(session)
    store.attempts.settle([Settlement(fence_of(store_driver.start(session)), Outcome(RunStatus.COMPLETED, home=home))])


def test_a_session_keeps_the_worktree_that_it_was_made_with(store: Store, store_driver: StoreDriver) -> None:
    found = store.sessions.get_session(S1, None)
    assert found.worktree is None
    worktree = Worktree(repo="/repos/one", ref="main")
    assert store.sessions.create_session(replace(found, id=S2, worktree=worktree)).worktree == worktree
    store_driver.submit("s2")
    assert store_driver.start("s2").session.worktree == worktree


def test_home_expires_when_session_is_closed_old_and_unheld(store: Store, store_driver: StoreDriver) -> None:
    complete_run(store, store_driver, LOCAL)
    store_driver.session("s2")
    wanted = [S1, S2, GONE]
    age_all(store_driver, 2 * DAY)
    assert store.retention.find_removable_sessions(wanted, DAY) == RemovableSessions(unknown=frozenset({GONE}))
    store.sessions.close_session(S1, None)
    assert store.retention.find_removable_sessions(wanted, DAY).closed == frozenset()
    age_all(store_driver, 2 * DAY)
    assert store.retention.find_removable_sessions(wanted, DAY).closed == {S1}
    store.sessions.hold_session(S1, None, HoldReason.UNKILLABLE, until_in=None)
    assert store.retention.find_removable_sessions(wanted, DAY).closed == frozenset()
    assert store.retention.find_removable_sessions([], DAY) == RemovableSessions()


def test_home_of_owned_session_does_not_expire(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    store.attempts.settle([Settlement(fence_of(begun), Outcome(RunStatus.COMPLETED), keep_owner=True)])
    store.sessions.close_session(S1, None)
    age_all(store_driver, 2 * DAY)
    assert store.retention.find_removable_sessions([S1], DAY) == RemovableSessions(), "its agent is warm"


class FakeHomes:
    """Home storage stub with leftovers from three sessions."""

    def __init__(self, old: timedelta) -> None:
        self.old = old
        self.removed: list[SessionId] = []

    def next_batch(self, limit: int) -> list[SessionDirectory]:
        return [SessionDirectory(S1, self.old), SessionDirectory(S2, self.old), SessionDirectory(GONE, self.old)][
            :limit
        ]

    def remove(self, session_id: SessionId) -> bool:
        self.removed.append(session_id)
        return True


@pytest.mark.parametrize("old", [timedelta(0), 2 * DAY])
def test_cleanup_removes_expired_homes_and_keeps_unknown_ones(
    store: Store, store_driver: StoreDriver, old: timedelta, caplog: pytest.LogCaptureFixture
) -> None:
    store_driver.session("s2")
    store.sessions.close_session(S1, None)
    age_all(store_driver, 2 * DAY)
    place = FakeHomes(old)
    assert HomeCleanup(store.retention, place, NullTelemetry(), DAY)() == 1
    assert place.removed == [S1]
    assert (GONE in caplog.text) == bool(old)
    assert HomeCleanup(store.retention, place, NullTelemetry(), None)() == 0


def test_cleanup_removes_the_home_of_a_session_that_retention_deleted(store: Store, store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    for session_id in (S1, S2):
        store.sessions.close_session(session_id, None)
        age_all(store_driver, 2 * DAY)
        assert store.retention.prune(RetentionKind.SESSIONS, DAY, after=None, limit=9).count == 1
        place = FakeHomes(2 * DAY)
        HomeCleanup(store.retention, place, NullTelemetry(), DAY)()
        assert place.removed == [session_id]
        age(store_driver, 100 * DAY, "deleted_sessions.at")


def test_archives_are_pruned_before_session_rows(store: Store, store_driver: StoreDriver, tmp_path: Path) -> None:
    blobs = DirectoryBlobs(tmp_path)
    for key in (KEY, home_archive_prefix(S1) + "00000000-older.tar", home_archive_prefix(S2) + "1.tar"):
        blobs.put(key, b"x")
    store_driver.session("s2")
    complete_run(store, store_driver, PACKED)
    age_all(store_driver, 8 * DAY)
    assert RetentionKind.HOMES not in prune(store_driver, blobs)
    store.sessions.close_session(S1, None)
    age_all(store_driver, 8 * DAY)
    assert prune(store_driver, blobs)[RetentionKind.HOMES] == 1
    assert list(blobs.keys("homes/")) == [home_archive_prefix(S2) + "1.tar"]
    left = store.sessions.get_session(S1, None).home
    assert left is not None and (left.archive, left.place) == (None, "")
    assert RetentionKind.HOMES not in prune(store_driver, blobs)
    blobs.put(KEY, b"x")
    assert prune(store_driver, blobs, RetentionRules(homes=None, runs=None)) == {}


def try_start_at(store_driver: StoreDriver, place: str | None, session: str = "s1") -> StartReply:
    return store_driver.try_start(replace(store_driver.claim(session), place=place))[0]


def test_a_session_is_started_where_its_home_is(store: Store, store_driver: StoreDriver) -> None:
    complete_run(store, store_driver, LOCAL)
    assert try_start_at(store_driver, "p2") == NothingEligible(S1)
    store_driver.submit()
    lane = store.sessions.get_session(S1, None).lane
    assert try_start_at(store_driver, "p2") == SessionOnOtherHost(S1, lane.with_host("p1"))
    assert store_driver.store.runs.list_attempts(store.runs.list_session_queue(S1, limit=1)[0].id) == []
    store_driver.settle(started(try_start_at(store_driver, "p1")))
    store_driver.submit()
    started(try_start_at(store_driver, None))


def test_owner_check_precedes_home_check(store: Store, store_driver: StoreDriver) -> None:
    complete_run(store, store_driver, LOCAL)
    store_driver.submit()
    store_driver.submit()
    started(try_start_at(store_driver, "p1"))
    assert isinstance(try_start_at(store_driver, "p2"), AlreadyActive)


def test_hold_check_precedes_home_check(store: Store, store_driver: StoreDriver) -> None:
    complete_run(store, store_driver, LOCAL)
    store_driver.submit()
    store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=None)
    assert isinstance(try_start_at(store_driver, "p2"), SessionHeld)


@pytest.mark.parametrize("home", [PACKED, replace(LOCAL, mode=HomeMode.SHARED), replace(LOCAL, bound=False)])
def test_portable_or_unbound_home_starts_anywhere(store: Store, store_driver: StoreDriver, home: SessionHome) -> None:
    complete_run(store, store_driver, home)
    store_driver.submit()
    assert started(try_start_at(store_driver, "p2")).session.home == home


def test_an_archived_home_that_could_not_be_packed_is_bound_to_its_host(
    store: Store, store_driver: StoreDriver
) -> None:
    complete_run(store, store_driver, replace(PACKED, archive=None))
    store_driver.submit()
    assert isinstance(try_start_at(store_driver, "p2"), SessionOnOtherHost)


def test_unbind_allows_start_on_other_host(store: Store, store_driver: StoreDriver) -> None:
    complete_run(store, store_driver, LOCAL)
    assert store.conversations.unbind_homes([(S1, "another"), (GONE, "p1")]) == 0
    store_driver.submit()
    assert isinstance(try_start_at(store_driver, "p2"), SessionOnOtherHost)
    assert store.conversations.unbind_homes([(S1, "p1")]) == 1
    assert store.conversations.unbind_homes([(S1, "p1")]) == 0
    assert started(try_start_at(store_driver, "p2")).session.home == replace(LOCAL, bound=False)


@pytest.mark.parametrize(
    ("changes", "portable"),
    [({}, True), ({"movable": False}, False), ({"unsaved": True}, False), ({"snapshot": "s1-2-x.snapshot"}, False)],
)
def test_local_home_moves_without_waiting_only_with_a_movable_checkpoint(store, store_driver, changes, portable):
    home = replace(LOCAL, **{"snapshot": "s1-2-x.checkpoint.snapshot", "movable": True, **changes})
    complete_run(store, store_driver, home)
    store_driver.submit()
    assert try_start_at(store_driver, "p2").portable == portable
    assert store.conversations.end_preferences([S1]) == ({S1} if portable else set())
    assert isinstance(try_start_at(store_driver, "p2"), SessionOnOtherHost) != portable


def test_relocation_changes_only_the_sessions_of_one_host(store: Store, store_driver: StoreDriver) -> None:
    elsewhere = replace(LOCAL, place="p2")
    complete_run(store, store_driver, LOCAL)
    complete_run(store, store_driver, elsewhere, store_driver.session("s2"))
    for _ in range(2):
        [moved] = store.sessions.relocate_sessions(PathMoves({"/w": "/w/new"}), place="p1")
        assert (moved.id, moved.home) == (S1, replace(LOCAL, cwd="/w/new"))
    assert store.sessions.get_session(S2, None).home == elsewhere
