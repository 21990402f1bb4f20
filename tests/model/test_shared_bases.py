"""Mix saves, forks, closes, expiry, collection and kills from a seed. Every live snapshot must restore exactly."""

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

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes.snapshots import writer
from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.errors import AgentError, Conflict, Unavailable
from oah.services.maintenance.base_collection import collect_base, list_expired_bases
from tests.support.moving_session import Killed, MovingSession

EDITS = (
    "echo {n} >> src/{k}",
    "rm -f src/{k}",
    "touch src/{k}",
    "rm -rf c{k}; cp -a src c{k}",
    "seq {n} > new{k}",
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
        self.live = {}
        """For each session, the rows that a database backup may have, each with its files."""

    def check_out(self):
        self.upstream[f"src/{self.random.randrange(1, 8)}"] = self.random.randbytes(500)
        moving = MovingSession(self.root)
        moving.blobs = self.blobs
        moving.session = replace(moving.session, id=next(self.names))
        moving.start("a", "mkdir src .git; touch .git/HEAD")
        for path, content in self.upstream.items():
            Path(moving.place.cwd, path).write_bytes(content)
        with contextlib.suppress(AgentError):
            moving.homes("a").share_checkout(moving.session, moving.rules, "https://git.test/shop")
        self.live[moving] = []
        return moving

    def run(self, moving):
        host = self.random.choice("ab") if self.live[moving] else "a"
        edit = self.random.choice(EDITS).format(n=self.random.randrange(999), k=self.random.randrange(8))
        with contextlib.suppress(AgentError):
            moving.start(host, edit)
            if self.random.random() < 0.3:
                moving.checkpoint(host, record=False)
            if (home := moving.save(host)).is_saved:
                moving.settle(home)
                self.live[moving].append((moving.session, read_files(moving.place.cwd)))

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
        BlobSnapshots(self.blobs, 0).collect(moving.session, timedelta(0))

    def expire_bases(self):
        for base in list_expired_bases(self.blobs, now=math.inf):
            collect_base(self.blobs, base)

    def verify(self):
        for moving, history in self.live.items():
            for session, files in history:
                shutil.rmtree(self.root / "fresh", ignore_errors=True)
                place = moving.homes("fresh").prepare(session, moving.rules)
                assert (place.warnings, read_files(place.cwd)) == ((), files)


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(writer, "_ENTRIES_PER_PART", 4)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SNAPSHOT_SEEDS", "4"))))
def test_every_live_snapshot_restores_exactly(tmp_path, seed):
    world = World(tmp_path, seed)
    choose = world.random.choice
    for _ in range(60):
        moving = choose(list(world.live)) if world.live else world.check_out()
        actions = (*[world.run] * 4, world.fork, world.close, world.expire_snapshots)
        work = choose([world.check_out, world.check_out, *(partial(action, moving) for action in actions)])
        beside = (tuple, kill, fail, world.expire_bases, partial(world.expire_snapshots, moving))
        pairs = [*((work, each) for each in beside), (world.expire_bases, choose((work, kill)))]
        world.blobs.interleave(*choose(pairs), after=world.random.randrange(12))
    world.expire_bases()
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
