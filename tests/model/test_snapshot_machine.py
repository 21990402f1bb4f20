"""Mix edits, commits and faults from a seed. Each run must start on the last settled state, or carry a warning."""

import errno
import os
import random
import shutil
from datetime import timedelta

import pytest

from oah.errors import AgentError, Unavailable
from tests.support.harnesses.moving_session import FailingBlobs, Killed, MovingSession, as_resumed, shell

HOSTS = "abc"
STATE = """{ find . ~ -name .git -prune -o -type f -printf '%P %m ' -execdir sha1sum {} ';' | sort
    git log --format=%H; git ls-files --stage; } | sha1sum | cut -c-40"""
EDITS = ("echo {n} >> f{k}", "rm -f f{k}", "mkdir -p d{k}; seq {n} > d{k}/x; chmod +x d{k}/x", "echo {n} >> ~/talk")
GIT = (":", "git add -A", "git add -A; git commit -q --allow-empty -m {n}")


class History:
    """What one session's runs have left."""

    def __init__(self, moving, state):
        self.moving, self.settled = moving, state
        self.backups = [(moving.session, state)]
        self.states = {state}
        self.interrupted = {}
        """Each host's last snapshot and its unsaved state on top of it, from which that host may continue."""
        self.may_lose = False


class World:
    def __init__(self, root, seed, *, worktree):
        self.root, self.random, self.worktree = root, random.Random(seed), worktree
        shell(root, "git init -q -b main origin")
        for host in HOSTS:
            self.new_disk(host)
        moving = MovingSession(root)
        self.blobs = moving.blobs = FailingBlobs(root / "blobs")
        [state] = moving.run("a", STATE if worktree else f"git clone -q --template= {root}/origin .; {STATE}")
        self.sessions = [History(moving, state)]

    def new_disk(self, host):
        shutil.rmtree(self.root / host, ignore_errors=True)
        shell(self.root / "origin", "echo upstream >> shared; git add .; git commit -qm upstream")
        if self.worktree:
            shell(self.root, f"git clone -q origin {host}/repo")

    def start(self, history, host):
        command = f"{self.random.choice(EDITS)}; {self.random.choice(GIT)}"
        command = command.format(n=self.random.randrange(10**4), k=self.random.randrange(3))
        script = f"{STATE}; {command}; {STATE}"
        try:
            before, after = history.moving.start(host, script)
            was_held = history.moving.session.home.was_held or history.moving.session.home.pending_warnings
            assert was_held or not any(each.is_loss for each in history.moving.place.warnings)
        except AgentError as error:
            if error.code != "files_missing":
                raise
            history.moving.settle(as_resumed(history.moving.session.home))
            before, after = history.moving.start(host, script)
        if any(each.is_loss for each in history.moving.place.warnings):
            assert history.may_lose and before in history.states
            history.moving.settle(history.moving.place.state)
            history.settled = before
        else:
            assert before == history.settled or history.interrupted.get(host) == (
                history.moving.session.home.snapshot,
                before,
            )
        history.interrupted[host] = (history.moving.place.state.snapshot, after)
        history.states.add(after)
        return after

    def run(self, history, host, error=None, /, **options):
        state = self.start(history, host)
        self.blobs.error, self.blobs.remaining = error, self.random.randrange(5)
        try:
            home = history.moving.save(host, **options)
        except Killed:
            return
        finally:
            self.blobs.error = None
        assert error is not None or home.is_saved
        history.moving.settle(home)
        history.settled, history.may_lose = state, home.unsaved
        if home.is_saved:
            del history.interrupted[host]
            history.backups.append((history.moving.session, state))

    def collect(self, history, host):
        self.run(history, host, history=timedelta(0))

    def kill_during_save(self, history, host):
        self.run(history, host, Killed(), history=timedelta(0))

    def fill_blob_store(self, history, host):
        self.run(history, host, Unavailable("full"))

    def fill_disk(self, history, host):
        def refuse(*_):
            raise OSError(errno.ENOSPC, "full")

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "pwrite", refuse)
            try:
                self.run(history, host)
            except AgentError as error:
                if error.code != "home_unavailable":
                    raise

    def lose_disk(self, history, host):
        self.new_disk(host)

    def evict(self, history, host):
        history.moving.evict(host)

    def fork(self, history, host):
        if not history.may_lose:
            self.sessions.append(History(history.moving.fork(f"ses_{len(self.sessions) + 1}"), history.settled))

    def restore_database(self, history, host):
        history.moving.session, history.settled = self.random.choice(history.backups)
        history.may_lose = self.blobs.size(history.moving.session.home.snapshot) is None


@pytest.mark.parametrize("seed", range(int(os.environ.get("SNAPSHOT_SEEDS", "4"))))
def test_runs_start_on_the_settled_state_unless_a_user_accepts_the_loss(tmp_path, seed):
    world = World(tmp_path, seed, worktree=seed % 4 == 0)
    faults = (world.kill_during_save, world.fill_blob_store, world.fill_disk, world.lose_disk, world.restore_database)
    steps = [world.fork, *[world.run, world.collect, world.evict, *faults] * 3]
    world.random.shuffle(steps)
    for step in steps:
        history, host = world.random.choice(world.sessions), world.random.choice(HOSTS)
        print(step.__name__, history.moving.session.id, host)
        step(history, host)
    for history in world.sessions:
        world.run(history, "c")
        assert history.moving.run("b", STATE) == [history.settled]
