"""Interrupt one long turn at random. Each attempt must start on the recorded checkpoint, or on its own newer files."""

import contextlib
import copy
import os
import random
import shutil
from dataclasses import replace

import pytest

from oah.errors import AgentError, Unavailable
from tests.support.harnesses.moving_session import FailingBlobs, Killed, MovingSession

HOSTS = "abc"
STATE = "cat ~/talk.jsonl; echo files; cat *"


class World:
    def __init__(self, root, seed):
        self.root, self.random, self.calls = root, random.Random(seed), 0
        self.moving = MovingSession(root)
        self.moving.rules = replace(self.moving.rules, transcripts=("*.jsonl",))
        self.blobs = self.moving.blobs = FailingBlobs(root / "blobs")
        self.host, self.stale = "a", None
        self.settled = self.recorded = self.moving.run("a", f"echo 0 | tee f0 > ~/talk.jsonl; {STATE}")
        self.moving.start("a", ":")
        self.disks = {"a": self.recorded}
        """The files of each host whose copy is based on the recorded checkpoint."""

    def call(self, moving=None, host=None):
        self.calls += 1
        command = f"echo {self.calls} | tee f{self.random.randrange(3)} >> ~/talk.jsonl; {STATE}"
        self.state = (moving or self.moving).work(command)
        if (host or self.host) in self.disks:
            self.disks[host or self.host] = self.state

    def checkpoint(self):
        self.call()
        self.moving.checkpoint(self.host, live=self.random.random() < 0.8)
        self.recorded, self.disks = self.state, {self.host: self.state}

    def lose_the_write(self):
        self.call()
        self.moving.checkpoint(self.host, record=False)

    def lose_the_reply(self):
        self.call()
        self.moving.settle(self.moving.checkpoint(self.host, record=False))
        self.recorded, self.disks = self.state, {self.host: self.state}

    def fail_a_checkpoint(self, error=None):
        self.call()
        self.blobs.error, self.blobs.remaining = error or Unavailable("full"), self.random.randrange(7)
        with contextlib.suppress(AgentError, Killed):
            self.moving.checkpoint(self.host, record=False)
        self.blobs.error = None

    def kill_during_a_checkpoint(self):
        self.fail_a_checkpoint(Killed())
        self.recover(self.random.choice(HOSTS))

    def kill_before_the_run_settles(self):
        self.checkpoint()
        self.call()
        self.moving.save(self.host)
        self.recover(self.host)

    def restart_on_the_same_disk(self):
        self.recover(self.host)

    def lose_the_disk(self):
        shutil.rmtree(self.root / self.host)
        self.disks.pop(self.host, None)
        self.recover(self.random.choice(HOSTS))

    def freeze(self):
        stale = copy.copy(self.moving), self.host
        self.recover(self.random.choice(HOSTS.replace(self.host, "")))
        self.stale = stale

    def wake_the_stale_attempt(self):
        if self.stale is not None:
            self.call(*self.stale)
            with contextlib.suppress(AgentError):
                self.stale[0].checkpoint(self.stale[1], record=False)

    def recover(self, host):
        if self.stale is not None and self.stale[1] == host:
            self.stale = None
        self.host = host
        assert self.moving.start(host, STATE) == self.disks.setdefault(host, self.recorded)
        if self.moving.place.restored:
            self.moving.homes(host).keep_restored(self.moving.place, self.moving.session, self.moving.rules)
        assert not any(each.is_loss for each in self.moving.place.warnings)
        self.moving.settle(self.moving.place.state)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SNAPSHOT_SEEDS", "3"))))
def test_attempts_start_on_the_recorded_checkpoint_or_newer_files(tmp_path, seed):
    world = World(tmp_path, seed)
    saves = (world.checkpoint, world.checkpoint, world.lose_the_write, world.lose_the_reply, world.fail_a_checkpoint)
    kills = (world.kill_during_a_checkpoint, world.restart_on_the_same_disk, world.lose_the_disk, world.freeze)
    steps = [*saves, *kills, world.kill_before_the_run_settles, world.wake_the_stale_attempt] * 3
    world.random.shuffle(steps)
    for step in steps:
        print(step.__name__, world.host)
        step()
    assert world.moving.fork().run("d", STATE) == world.settled
    world.call()
    world.moving.settle(world.moving.save(world.host))
    assert world.moving.run("e", STATE) == world.state
