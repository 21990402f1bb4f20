"""Mix saves, forks, closes, expiry, collection, kills and damage from a seed. Then restore every live snapshot."""

import contextlib
import itertools
import math
import os
import random
import shutil
import threading
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.adapters.homes.snapshots.format import Snapshot
from oah.adapters.homes.snapshots.store import zstd
from oah.errors import AgentError, Conflict, Unavailable
from oah.services.maintenance.shared_base_collection import collect_base, list_expired_bases
from tests.support.harnesses.moving_session import Killed, MovingSession, as_resumed
from tests.support.mocks.blob_damage import DAMAGES

EDITS = (
    "echo {n} >> src/{k}",
    "rm -f src/{k}",
    "touch src/{k}",
    "rm -rf c{k}; cp -a src c{k}",
    "seq {n} > new{k}",
    "seq {n} > ~/note{k}",
    "rm -f src/[{k}-7]",
    ":",
)


class InterruptedBlobs(DirectoryBlobs):
    """Calls `action` once, before an operation of the main thread."""

    action = None
    remaining = 0

    def _step(self):
        if threading.current_thread() is threading.main_thread():
            self.remaining -= 1
            if self.action and self.remaining < 0:
                action, self.action = self.action, None
                action()

    def _path(self, key):
        self._step()
        return super()._path(key)

    def keys(self, prefix=""):
        self._step()
        return iter(sorted(super().keys(prefix)))

    def interleave(self, outer, inner, *, after):
        """Return whether `outer` had enough operations for `inner` to run."""
        self.action = inner
        self.remaining = after
        with contextlib.suppress(Killed, Unavailable):
            outer()
        has_run = self.action is None
        self.action = None
        return has_run


def read_files(root):
    files = (path for path in Path(root).rglob("*") if path.is_file())
    return {path.relative_to(root): (path.read_bytes(), path.stat().st_mode, path.stat().st_mtime_ns) for path in files}


def read_place(place):
    """Return the files of both directories, without those that git has in other bytes after a rebuild."""
    files = {path: facts for path, facts in read_files(place.cwd).items() if ".git/objects" not in str(path)}
    return files, read_files(place.home)


class GitServer:
    """Implements `CheckoutSource`. A commit is a number in the list of the repository's versions."""

    def __init__(self):
        self.versions = []

    def clone(self, into, commit):
        head = {".git/HEAD": b"ref: main", ".git/main": commit.encode(), ".git/objects/pack": os.urandom(100)}
        for path, content in (self.versions[int(commit)] | head).items():
            Path(into, path).parent.mkdir(parents=True, exist_ok=True)
            Path(into, path).write_bytes(content)

    def verify_history(self, top):
        assert (top / ".git/objects/pack").exists()


def kill():
    raise Killed


def fail():
    raise Unavailable("the blob store is down")


class World:
    def __init__(self, root, seed=0):
        self.root = root
        self.random = random.Random(seed)
        self.blobs = InterruptedBlobs(root / "blobs")
        self.names = (f"ses_{number}" for number in itertools.count())
        self.upstream = {f"src/{number}": self.random.randbytes(number * 200) for number in range(8)}
        self.server = GitServer()
        self.direct = DirectoryBlobs(root / "blobs")
        self.saved = {}
        """The files of each snapshot by its name, including those that no row names."""
        self.is_damaged = False
        self.live = {}
        """For each session, the rows that a database backup may have, each with its files."""

    def check_out(self):
        self.upstream[f"src/{self.random.randrange(1, 8)}"] = self.random.randbytes(500)
        moving = MovingSession(self.root)
        moving.blobs = self.blobs
        moving.session = replace(moving.session, id=next(self.names))
        moving.source = self.server
        moving.start("a", ":")
        self.server.versions.append(dict(self.upstream))
        self.server.clone(moving.place.cwd, str(len(self.server.versions) - 1))
        with contextlib.suppress(AgentError):
            moving.homes("a").share_checkout(moving.session, moving.rules, "https://git.test/shop", None)
        self.live[moving] = []
        return moving

    def run(self, moving):
        host = self.random.choice("ab") if self.live[moving] else "a"
        edit = self.random.choice(EDITS).format(n=self.random.randrange(999), k=self.random.randrange(8))
        with contextlib.suppress(AgentError), contextlib.ExitStack() as stack:
            moving.start(host, f"mkdir -p src; {edit}")
            stack.callback(self._record_snapshots, moving)
            if self.random.random() < 0.3:
                moving.checkpoint(host, record=False)
            if (home := moving.save(host)).is_saved:
                moving.settle(home)
                self.live[moving].append((moving.session, read_place(moving.place)))

    def _record_snapshots(self, moving):
        for key in self._list_snapshots(moving.session):
            self.saved.setdefault(Path(key).name, read_place(moving.place))

    def _list_snapshots(self, session):
        return sorted(key for key in self.direct.keys(f"homes/{session.id}/") if key.endswith(".snapshot"))

    def damage(self, root):
        if keys := sorted(self.direct.keys(root)):
            self.is_damaged = True
            self.random.choice(list(DAMAGES.values()))(self.direct, self.random.choice(keys))

    def fork(self, moving):
        if history := self.live[moving]:
            with contextlib.suppress(Conflict):
                fork = moving.fork(next(self.names))
                self.live[fork] = [(fork.session, history[-1][1])]

    def close(self, moving):
        del self.live[moving]
        for key in self.blobs.keys(f"homes/{moving.session.id}/"):
            self.blobs.delete(key)

    def expire_snapshots(self, moving):
        if moving not in self.live:
            return
        del self.live[moving][:-1]
        with contextlib.suppress(*[Conflict] * self.is_damaged):
            BlobSnapshots(self.blobs, 0).collect(moving.session, timedelta(0))

    def expire_bases(self):
        for base in list_expired_bases(self.blobs, now=math.inf):
            collect_base(self.blobs, base)

    def verify(self):
        for moving, history in self.live.items():
            for session, files in history:
                if not self.is_damaged:
                    assert self._restore(moving, session, None) == (set(), files)
                elif self._is_intact(session.home.snapshot):
                    self._verify_own_work(moving, session, files)
                else:
                    self._verify_fallback(moving, session)

    def _verify_own_work(self, moving, session, files):
        stored = set(self.direct.keys("homes/"))
        try:
            without_git = self._restore(moving, session, None)
        except AgentError as error:
            without_git = (error.code, "blob bases/" in error.message)
        if without_git != (set(), files):
            assert without_git == ("home_unavailable", True)
            assert set(self.direct.keys("homes/")) == stored and not list(self.root.glob("fresh/work/ses_*"))
        assert self._restore(moving, session, self.server) == (set(), files)

    def _verify_fallback(self, moving, session):
        intact = [Path(key).name for key in self._list_snapshots(session) if self._is_intact(key)]
        expected = ({"files_outdated"}, self.saved[intact[-1]]) if intact else ({"files_lost"}, ({}, {}))
        with pytest.raises(AgentError) as held:
            self._restore(moving, session, self.server)
        assert held.value.code == "files_missing"
        assert self._restore(moving, replace(session, home=as_resumed(session.home)), self.server) == expected

    def _restore(self, moving, session, source):
        shutil.rmtree(self.root / "fresh", ignore_errors=True)
        place = moving.homes("fresh").prepare(session, moving.rules, source)
        return {each.code for each in place.warnings} - {"files_rebuilt"}, read_place(place)

    def _is_intact(self, key):
        """Return whether a snapshot's record and own packs can be decompressed."""
        try:
            packs = Snapshot.decode(zstd.decompress(self.direct.get(key) or b"?")).packs
            own = (f"{key.rpartition('/')[0]}/{pack}" for pack in packs if not pack.startswith("bases/"))
            return all(zstd.decompress(self.direct.get(each) or b"?") for each in own)
        except zstd.ZstdError:
            return False


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr("oah.adapters.homes.snapshots.index._ENTRIES_PER_PART", 4)


@pytest.mark.parametrize("damaged", [None, "bases/", ""], ids=["intact", "damaged-bases", "damaged-anywhere"])
@pytest.mark.parametrize("seed", range(int(os.environ.get("SNAPSHOT_SEEDS", "3"))))
def test_every_live_snapshot_restores_exactly(tmp_path, seed, damaged):
    world = World(tmp_path, seed)
    choose = world.random.choice
    for _ in range(60):
        moving = choose(list(world.live)) if world.live else world.check_out()
        actions = (*[world.run] * 4, world.fork, world.close, world.expire_snapshots)
        work = choose([world.check_out, world.check_out, *(partial(action, moving) for action in actions)])
        beside = (tuple, kill, fail, world.expire_bases, partial(world.expire_snapshots, moving))
        damages = [] if damaged is None else [partial(world.damage, damaged)] * 4
        pairs = [
            *((work, each) for each in (*beside, *damages)),
            (world.expire_bases, choose((work, kill, *damages[:1]))),
        ]
        world.blobs.interleave(*choose(pairs), after=world.random.randrange(12))
    world.expire_bases()
    world.verify()
    if damaged == "bases/":
        assert not any(each.is_loss for moving in world.live for each in getattr(moving.session.home, "warnings", ()))
        shutil.rmtree(tmp_path / "blobs/bases", ignore_errors=True)
        world.verify()
    shutil.rmtree(tmp_path / "blobs/homes", ignore_errors=True)
    world.expire_bases()
    assert list(world.blobs.keys()) == []


def first_save(world):
    return partial(world.run, world.check_out()), world.expire_bases


def fork_and_close(world):
    source = world.check_out()
    world.run(source)
    return lambda: (world.fork(source), world.close(source)), world.expire_bases


def fork_of_expiring_source(world):
    source = world.check_out()
    world.run(source)
    return partial(world.fork, source), lambda: (world.close(source), world.expire_bases())


@pytest.mark.parametrize(
    ("scene", "order"),
    [(first_save, 1), (first_save, -1), (fork_and_close, 1), (fork_and_close, -1), (fork_of_expiring_source, 1)],
)
def test_collection_is_safe_at_every_step(tmp_path, scene, order):
    for step in itertools.count():
        world = World(tmp_path / str(step))
        if not world.blobs.interleave(*scene(world)[::order], after=step):
            break
        world.verify()
    assert step > 3


def test_failed_checkpoint_leaves_the_base_intact(tmp_path, monkeypatch):
    world = World(tmp_path)
    world.run(world.check_out())
    monkeypatch.setattr("oah.adapters.homes.checkpoints.matches_index", lambda *_: fail())
    with pytest.raises(AgentError):
        world.check_out().checkpoint("a")
    world.verify()


@pytest.mark.parametrize("damage", DAMAGES)
def test_found_damage_sends_new_sessions_to_a_new_base_and_heals_the_next_save(tmp_path, damage):
    world = World(tmp_path)
    found, running = world.check_out(), world.check_out()
    for moving in (found, running):
        moving.run("a", ":")
    for pack in list(world.direct.keys("bases/")):
        if "/packs/" in pack:
            DAMAGES[damage](world.direct, pack)
    found.run("b", ":")
    assert not any(key.endswith("/open") for key in world.direct.keys("bases/"))
    assert BlobSnapshots(world.direct, 0).verify([running.session])
    running.run("a", ":")
    new = world.check_out()
    new.run("a", ":")
    for moving in (found, running, new):
        moving.source = None
        shutil.rmtree(tmp_path / "c", ignore_errors=True)
        files = read_place(moving.place)
        assert (moving.run("c", ":"), moving.warnings, read_place(moving.place)) == ([], [], files)


def test_outage_at_any_step_of_a_restore_does_not_retire_the_base(tmp_path):
    world = World(tmp_path)
    moving = world.check_out()
    moving.run("a", ":")
    stored = set(world.direct.keys())

    def restore():
        with contextlib.suppress(AgentError):
            moving.start("b", ":")

    step = next(step for step in itertools.count() if not world.blobs.interleave(restore, fail, after=step))
    assert step > 2 and set(world.direct.keys()) == stored


def test_edited_clone_of_another_session_is_not_used(tmp_path):
    world = World(tmp_path)
    moving = world.check_out()
    moving.run("a", ":")
    moving.fork().run("b", "tr a-z A-Z < src/7 > new; cat new > src/7")
    world.direct.delete(max(world.direct.keys("bases/"), key=world.direct.size))
    moving.source = None
    with pytest.raises(AgentError, match="cannot supply src/7 "):
        moving.start("b", ":")


def test_damage_during_a_rebuild_never_leads_to_an_older_snapshot(tmp_path):
    world = World(tmp_path)
    first, moving = world.check_out(), world.check_out()
    moving.run("a", "echo work > mine")
    first.run("a", ":")
    shared = Snapshot.decode(zstd.decompress(world.direct.get(first.session.home.snapshot))).packs
    packs = {key for key in world.direct.keys("bases/") if "/packs/" in key}
    for pack in packs - shared:
        world.direct.delete(pack)

    def clone(into, commit):
        world.server.clone(into, commit)
        shutil.rmtree(tmp_path / "blobs/bases", ignore_errors=True)

    moving.source = SimpleNamespace(clone=clone, verify_history=world.server.verify_history)
    with pytest.raises(AgentError, match="is missing"):
        moving.run("b", ":")
    assert (moving.run("b", "cat mine"), moving.warnings) == (["work"], ["files_rebuilt"])
