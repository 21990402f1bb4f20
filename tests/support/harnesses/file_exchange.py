"""Move files between a lead and a child with real git, as their workers would, but without a store or an agent."""

import os
import shutil
import subprocess
from itertools import count
from pathlib import Path
from types import SimpleNamespace

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.diffs import GitChanges
from oah.adapters.git.exchange import GitExchange
from oah.adapters.homes.ignored_files import copy_ignored
from oah.core.model.sessions.delegation import Child, ChildState, get_latest_files
from oah.core.policy.delegation.workplace import find_base, offer_files
from tests.support.harnesses.user_checkout import Server, apply_session
from tests.support.samples.breakers import session_value


class Side:
    """A session's home and working directory."""

    def __init__(self, root, name, cwd=None):
        self.root = root / name
        self.cwd = cwd or self.root / "work"
        self.place = SimpleNamespace(cwd=str(self.cwd), home=str(self.root / "home"))
        for directory in (self.cwd, Path(self.place.home)):
            directory.mkdir(parents=True, exist_ok=True)

    def shell(self, script):
        env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "HOME": self.place.home, "EMAIL": "a@b.example"}
        env |= {"GIT_AUTHOR_NAME": "Test", "GIT_COMMITTER_NAME": "Test"}
        return subprocess.check_output(["sh", "-ec", script], cwd=self.cwd, env=env, text=True)

    def read(self, name):
        return (self.cwd / name).read_text()


class Pair:
    """A lead in the user's `repository`, and its child `kid`."""

    def __init__(self, root, repository):
        self.lead, self.kid = Side(root, "lead", repository), Side(root, "kid")
        self.blobs = DirectoryBlobs(root / "blobs")
        self.delegated = self.whole = None
        self._changes = GitChanges(
            blobs=self.blobs, work=root / "work", private=(), limit=1 << 20, search_path=os.environ["PATH"]
        )
        self._numbers = count()
        self._saved = root / "saved"

    @property
    def child(self):
        session = session_value("ses_kid", options={"delegated": self.delegated})
        return Child(
            name="kid", session=session, state=ChildState.IDLE, run=None, whole_change=self.whole, applied=None
        )

    @property
    def change(self):
        return self.child.change

    @property
    def files(self):
        return get_latest_files(self.delegated)

    @property
    def exchange(self):
        session = session_value("ses_lead", cwd=str(self.lead.cwd))
        return GitExchange(self._changes, copy_ignored, session, self._start_run(session), self.lead.place)

    def _start_run(self, session):
        return SimpleNamespace(id=f"run_{next(self._numbers)}", session_id=session.id, attempt=1)

    def offer(self, *, is_local=True):
        files = self.exchange.share([self.child] if self.delegated else [], is_local=is_local)
        first = {"lead": "ses_lead", "name": "kid", "files": files}
        base = self.change and self.change.base
        self.delegated = offer_files(self.delegated, files, base) if self.delegated else first
        return files

    def work(self, action=":"):
        """Run the child on the offered files, and return what it received. `action` is a script or a function."""
        session = self.child.session
        run = self._start_run(session)
        exchange = GitExchange(self._changes, copy_ignored, session, run, self.kid.place)
        delivery = exchange.receive("kid", self.files)
        baseline = self._changes.begin(session, run, self.kid.place, continues=False)
        exchange.begin_work()
        _ = action() if callable(action) else self.kid.shell(action)
        self.activity = exchange.restore_lead_work("kid")
        self.whole = baseline.session_diff()
        assert (self.whole.error, self.change.error) == (None, None), self.whole
        self.list_left_behind = exchange.list_left_behind
        return delivery

    def task(self, action=":"):
        self.offer()
        return self.work(action)

    def apply(self, forbids=lambda path: False, **options):
        return self.exchange.apply(self.child, forbids, **options)

    def apply_as_user(self, *, unapplied=False, **options):
        """Apply the child's change in the lead's checkout, as `oah session apply` does."""
        packs = [self.blobs.get(find_base(self.child, of_whole_change=each)["blob"]) for each in (True, False)]
        server = Server(self.blobs, self.whole, packs)
        return apply_session(server, self.lead.cwd, "ses_kid", unapplied=unapplied, **options)

    def is_applied(self):
        return self.exchange.find_applied([self.child], inspects=True).get("ses_kid") == self.change.digest

    def lose(self, side, action):
        """Do something whose worker is then lost, so that the side returns to its last snapshot."""
        whole, paths = self.whole, (side.cwd, Path(side.place.home))
        for number, path in enumerate(paths):
            shutil.copytree(path, self._saved / str(number), symlinks=True)
        action()
        for number, path in enumerate(paths):
            shutil.rmtree(path)
            (self._saved / str(number)).rename(path)
        self.whole = whole


def read_files(top):
    """Return the mode and the content of each file and link in a working tree, without nested git directories."""
    paths = (each for each in top.rglob("*") if ".git" not in each.relative_to(top).parts)
    return {
        str(each.relative_to(top)): (
            each.lstat().st_mode,
            os.readlink(each) if each.is_symlink() else each.read_bytes(),
        )
        for each in paths
        if each.is_symlink() or each.is_file()
    }


def list_changed(before, after):
    """Return the paths that differ between two results of `read_files`."""
    return {path for path in {*before, *after} if before.get(path) != after.get(path)}
