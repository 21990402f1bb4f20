"""A session that runs shell commands on simulated hosts, which have separate disks and one blob store."""

import copy
import json
import os
import subprocess
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.directory import DirectoryHomes
from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.core.model.dispatch.lane import Lane
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.checkpoint import TurnPosition
from oah.core.model.storage.home import (
    FileWarning,
    FileWarningCode,
    HomeMode,
    HomeRules,
    Worktree,
    session_home_from_dict,
)
from oah.errors import AgentError
from oah.services.runs.fork import ForkSession

GIT_ENV = {"GIT_CONFIG_PARAMETERS": "'user.name=t' 'user.email=t@example.com' 'protocol.file.allow=always'"}


def shell(cwd, command, home="/nonexistent"):
    env = {"PATH": os.environ["PATH"], "HOME": str(home), **GIT_ENV}
    return subprocess.check_output(["sh", "-ec", command], cwd=cwd, env=env, text=True, errors="replace").split()


def as_resumed(home):
    """Return a home after a user has resumed its session, which was held for missing files."""
    return replace(home, warnings=(*home.warnings, FileWarning(FileWarningCode.HELD, "held")))


class Killed(BaseException):
    """Ends a save as a kill would, without its error handling."""


class FailingBlobs(DirectoryBlobs):
    error, remaining = None, 0

    def _count(self):
        self.remaining -= 1
        if self.error is not None and self.remaining < 0:
            raise self.error

    def put(self, key, data):
        self._count()
        super().put(key, data)

    def delete(self, key):
        self._count()
        return super().delete(key)


class MovingSession:
    """If a host has a `repo` directory, the session works in a worktree of it."""

    def __init__(self, root, **options):
        self.root, self.options = root, options
        self.blobs = DirectoryBlobs(root / "blobs")
        self.session = Session("ses_1", "ws_1", Lane("default", "shell"), SessionState.OPEN, datetime.now(UTC))
        self.rules = HomeRules(mode=HomeMode.ARCHIVED, same_cwd=False)
        self.place = None
        self.source = None

    def homes(self, host, **options):
        options = {"own": self.root / host / "homes", "work": self.root / host / "work", **self.options, **options}
        worktrees = GitWorktrees(allowed=(self.root,), path=os.environ["PATH"])
        if (self.root / host / "repo").exists():
            self.session = replace(self.session, worktree=Worktree(repo=str(self.root / host / "repo")))
        return DirectoryHomes(HomeDirectories(worktrees=worktrees, **options), self.blobs, host=host)

    def start(self, host, command, **options):
        """Run a command without saving its changes."""
        homes = self.homes(host, **options)
        self.place = homes.prepare(self.session, self.rules, self.source)
        for directory in (self.place.home, self.place.cwd):
            Path(directory).mkdir(exist_ok=True)
        return shell(self.place.cwd, command, self.place.home)

    def save(self, host, **options):
        return self.homes(host, **options).save(self.place, self.session, self.rules)

    def checkpoint(self, host, *, live=True, record=True, turn="run_1/0/0"):
        """Save the turn in progress. Without `record`, SQL does not get the result."""
        position = TurnPosition(turn=turn, attempt=1, at=datetime.now(UTC), cwd=self.place.cwd, place=host)
        home = self.homes(host).checkpoint(self.place, self.session, self.rules, position, live=live)
        if record:
            self.settle(home)
            self.place = replace(self.place, state=home)
        return home

    def work(self, command):
        """Run another command in the turn that `start` has begun."""
        return shell(self.place.cwd, command, self.place.home)

    def settle(self, home):
        self.session = replace(self.session, home=session_home_from_dict(json.loads(json.dumps(home.to_dict()))))

    def run(self, host, command, **options):
        output = self.start(host, command, **options)
        self.settle(self.save(host, **options))
        return output

    def accept_loss(self, host, **options):
        """Check that a run on the host would be held, and resume the session as a user does."""
        with pytest.raises(AgentError) as held:
            self.homes(host, **options).prepare(self.session, self.rules, self.source)
        assert held.value.code == "files_missing"
        self.settle(as_resumed(self.session.home))

    def evict(self, host):
        return self.homes(host).evict(self.session, self.rules, is_idle=lambda: True)

    def fork(self, session_id="ses_2"):
        fork = copy.copy(self)
        fork.session, _ = ForkSession(
            sessions=SimpleNamespace(create_session=lambda session: session),
            runs=None,
            uploads=None,
            snapshots=BlobSnapshots(self.blobs, 0),
            ids=SimpleNamespace(new=lambda prefix: session_id),
            limit=lambda session: session,
        )(self.session, None, None)
        return fork

    @property
    def warnings(self):
        return [each.code for each in self.session.home.warnings]

    @property
    def stored_bytes(self):
        return sum(map(self.blobs.size, self.blobs.keys("homes/")))

    def set_aside(self, host):
        return {path.name: path.read_text() for path in (self.root / host).glob("**/.*.kept/**/*") if path.is_file()}
