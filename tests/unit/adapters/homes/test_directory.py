"""Tests for placing, archiving and safely restoring session homes."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.cleanup import DirectoryCleanup
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.directory import DirectoryHomes
from oah.core.model.storage.home import HomeMode, HomeRules, SessionHome, session_home_from_dict
from oah.errors import AgentError, Unavailable
from tests.support.harnesses.moving_session import as_resumed
from tests.support.samples.home_sessions import session

ARCHIVED = HomeRules(mode=HomeMode.ARCHIVED)
LOCAL = HomeRules(mode=HomeMode.LOCAL)
SHARED = HomeRules(mode=HomeMode.SHARED)


class Hosts:
    """Simulated hosts with separate disks and a shared blob store."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.blobs = DirectoryBlobs(root / "blobs")

    def host(self, name: str, *, limit: int = 1 << 20, shared: bool = True) -> DirectoryHomes:
        at = self.root / name
        directories = HomeDirectories(
            own=at / "homes",
            work=at / "work",
            worktrees=GitWorktrees(),
            shared=self.root / "shared" if shared else None,
            limit=limit,
        )
        return DirectoryHomes(directories, self.blobs, host=name)


@pytest.fixture
def hosts(tmp_path: Path) -> Hosts:
    return Hosts(tmp_path)


def write(home: str, text: str) -> None:
    Path(home).mkdir(parents=True, exist_ok=True)
    (Path(home) / "record").write_text(text)


def read(home: str) -> str:
    return (Path(home) / "record").read_text()


def test_a_local_home_is_found_on_its_host_alone(hosts: Hosts) -> None:
    first = hosts.host("a").prepare(session(), LOCAL)
    assert (first.lost, first.state.host, first.cwd, first.own_cwd) == (None, "a", "/w", False)
    write(first.home, "x")
    state = hosts.host("a").save(first, session(), LOCAL)
    assert hosts.host("a").prepare(session(state), LOCAL).lost is None
    with pytest.raises(AgentError, match="no snapshot has the home from a"):
        hosts.host("b").prepare(session(state), LOCAL)
    elsewhere = hosts.host("b").prepare(session(as_resumed(state)), LOCAL)
    assert (elsewhere.lost, elsewhere.state.host) == ("home_lost", "b")
    assert elsewhere.state.place != state.place


def test_a_host_that_lost_its_disk_has_lost_its_homes(hosts: Hosts) -> None:
    state = hosts.host("a").prepare(session(), LOCAL).state
    (hosts.root / "a").rename(hosts.root / "gone")
    assert hosts.host("a").prepare(session(state), LOCAL).lost == "home_lost"


def work(host, state, text):
    """Run a turn that appends to a file of a `local` session, and return the prepared home."""
    place = host.prepare(session(state, cwd=None), LOCAL)
    write(place.home, (read(place.home) if state else "") + text)
    return place


@pytest.mark.parametrize("is_copied_before_the_save", [False, True])
def test_restored_disk_is_not_current_after_a_later_snapshot(hosts, is_copied_before_the_save):
    a, disk, backup = hosts.host("a"), hosts.root / "a", hosts.root / "backup"
    first = work(a, None, "1")
    if is_copied_before_the_save:
        shutil.copytree(disk, backup)
    state = a.save(first, session(cwd=None), LOCAL)
    if not is_copied_before_the_save:
        shutil.copytree(disk, backup)
    state = a.save(work(a, state, "2"), session(state, cwd=None), LOCAL)
    shutil.rmtree(disk)
    backup.rename(disk)
    assert read(work(hosts.host("a"), state, "3").home) == "123"


@pytest.mark.parametrize("unsaved", [False, True])
def test_directory_that_was_restored_here_keeps_its_later_changes(hosts, unsaved):
    a = hosts.host("a")
    state = a.save(work(a, None, "1"), session(cwd=None), LOCAL)
    assert a.evict(session(state, cwd=None), LOCAL, is_idle=lambda: True)
    work(a, state, "2")
    assert read(work(a, replace(state, unsaved=unsaved), "3").home) == "123"


def test_concurrent_workers_agree_on_disk_id(hosts: Hosts) -> None:
    with ThreadPoolExecutor(8) as pool:
        marks = set(pool.map(lambda _: hosts.host("a").read_storage_id(), range(32)))
    assert len(marks) == 1 and "" not in marks
    assert [path.name for path in (hosts.root / "a" / "homes").iterdir()] == [".mark"]


def test_shared_home_is_available_wherever_mounted(hosts: Hosts) -> None:
    first = hosts.host("a").prepare(session(), SHARED)
    write(first.home, "x")
    other = hosts.host("b").prepare(session(first.state), SHARED)
    assert (other.home, other.lost, read(other.home)) == (first.home, None, "x")
    with pytest.raises(AgentError) as error:
        hosts.host("c", shared=False).prepare(session(first.state), SHARED)
    assert error.value.code == "home_unavailable" and "OAH_HOMES_DIR" in (error.value.hint or "")


def test_latest_archive_is_restored_on_any_host(hosts: Hosts) -> None:
    a, b = hosts.host("a"), hosts.host("b")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "one")
    first = a.save(place, session(), ARCHIVED)
    assert (first.generation, first.is_saved) == (1, True)
    there = b.prepare(session(first), ARCHIVED)
    assert (there.lost, read(there.home)) == (None, "one")
    write(there.home, "two")
    second = b.save(there, session(first), ARCHIVED)
    assert second.generation == 2
    back = a.prepare(session(second), ARCHIVED)
    assert (back.lost, read(back.home)) == (None, "two")


def test_current_local_copy_is_not_overwritten_by_archive(hosts: Hosts) -> None:
    """Changes made by an interrupted attempt remain part of the conversation."""
    a = hosts.host("a")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "one")
    state = a.save(place, session(), ARCHIVED)
    write(place.home, "one and a half")
    assert read(hosts.host("a").prepare(session(state), ARCHIVED).home) == "one and a half"


def test_crash_before_settle_restores_previous_archive(hosts: Hosts) -> None:
    a = hosts.host("a")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "one")
    named = a.save(place, session(), ARCHIVED)
    write(place.home, "never settled")
    a.save(a.prepare(session(named), ARCHIVED), session(named), ARCHIVED)
    assert read(hosts.host("b").prepare(session(named), ARCHIVED).home) == "one"
    assert read(hosts.host("a").prepare(session(named), ARCHIVED).home) == "one"


def test_stale_owner_does_not_delete_successor_archive(hosts: Hosts) -> None:
    a, b = hosts.host("a"), hosts.host("b")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "one")
    first = a.save(place, session(), ARCHIVED)
    late = a.prepare(session(first), ARCHIVED)
    there = b.prepare(session(first), ARCHIVED)
    write(there.home, "two")
    second = b.save(there, session(first), ARCHIVED)
    a.save(late, session(first), ARCHIVED)  # host a does not know that it lost the session
    assert read(hosts.host("c").prepare(session(second), ARCHIVED).home) == "two"


def test_deeply_nested_home_does_not_crash_worker(hosts: Hosts) -> None:
    a = hosts.host("a")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "x")
    at = os.open(place.home, os.O_RDONLY)
    for _ in range(1_500):
        os.mkdir("d", dir_fd=at)
        inner = os.open("d", os.O_RDONLY, dir_fd=at)
        os.close(at)
        at = inner
    os.close(at)
    try:
        state = a.save(place, session(), ARCHIVED)
        assert state.unsaved
        other = hosts.host("b")
        there = other.prepare(session(), ARCHIVED)
        write(there.home, "another")
        newer = other.save(there, session(), ARCHIVED)
        assert read(a.prepare(session(newer), ARCHIVED).home) == "another"
    finally:
        leftovers = DirectoryCleanup(hosts.root / "a" / "homes", hosts.root / "a" / "work", GitWorktrees())
        leftovers.remove(leftovers.next_batch(1)[0].session_id)
        for _ in range(50):  # each pass removes a limited number of levels
            leftovers.empty_trash()
    assert list((hosts.root / "a" / "homes" / "ws_1").iterdir()) == []


def test_a_home_that_is_too_large_is_bound_to_its_host(hosts: Hosts) -> None:
    a = hosts.host("a", limit=10_000)
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "x" * 20_000)
    state = a.save(place, session(), ARCHIVED)
    assert state.pinned_location is not None
    with pytest.raises(AgentError, match="have no usable snapshot"):
        hosts.host("b").prepare(session(state), ARCHIVED)
    assert hosts.host("a").prepare(session(state), ARCHIVED).lost is None
    write(place.home, "small again")
    smaller = a.save(a.prepare(session(state), ARCHIVED), session(state), ARCHIVED)
    assert smaller.is_saved and smaller.warnings == ()


def test_missing_archive_is_distinguished_from_blob_outage(hosts: Hosts) -> None:
    a = hosts.host("a")
    place = a.prepare(session(), ARCHIVED)
    write(place.home, "one")
    state = a.save(place, session(), ARCHIVED)

    class UnavailableBlobs(DirectoryBlobs):
        def get(self, key: str, *, limit: int | None = None) -> bytes | None:
            raise Unavailable("away", code="blobs_unavailable")

    directories = HomeDirectories(
        own=hosts.root / "c" / "homes", work=hosts.root / "c" / "work", worktrees=GitWorktrees()
    )
    with pytest.raises(AgentError) as error:
        DirectoryHomes(directories, UnavailableBlobs(hosts.root / "blobs")).prepare(session(state), ARCHIVED)
    assert error.value.code == "home_unavailable"
    hosts.blobs.delete(state.snapshot)
    assert hosts.host("b").prepare(session(as_resumed(state)), ARCHIVED).lost == "home_lost"


def test_cwd_change_loses_conversation_unless_allowed(hosts: Hosts) -> None:
    a = hosts.host("a")
    place = a.prepare(session(), LOCAL)
    write(place.home, "x")
    state = place.state
    assert a.prepare(session(state, cwd="/other"), LOCAL).lost == "cwd_changed"
    assert a.prepare(session(state, cwd="/other"), replace(LOCAL, same_cwd=False)).lost is None
    own = a.prepare(session(None, cwd=None), LOCAL)
    assert (own.own_cwd, own.cwd) == (True, str(hosts.root / "a" / "work" / "ses_1"))
    assert a.prepare(session(None, cwd=None), SHARED).cwd.startswith(str(hosts.root / "shared"))


def test_home_state_round_trips() -> None:
    state = SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", archive="k", generation=3)
    assert session_home_from_dict(state.to_dict()) == state
    for document in (None, {}, {"mode": "other"}, {"mode": "local"}):
        assert session_home_from_dict(document) is None
