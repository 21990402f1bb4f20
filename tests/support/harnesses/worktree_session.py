"""A session in a worktree of the user's repository, with real git but without a store or an agent."""

import os
from itertools import count
from types import SimpleNamespace

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.diffs import GitChanges
from oah.cli.repositories.local_worktree import LocalWorktree
from oah.core.model.sessions.applies import SessionPatch
from tests.support.harnesses.file_exchange import Side
from tests.support.harnesses.user_checkout import Server, apply_session
from tests.support.samples.breakers import session_value


class WorktreeSession:
    def __init__(self, root, repository):
        self.user, self.agent = Side(root, "user", repository), Side(root, "agent")
        self.user.shell(f"git worktree add -q -b oah/ses_1 {self.agent.cwd}")
        base = self.user.shell("git rev-parse HEAD").strip()
        self.blobs = DirectoryBlobs(root / "blobs")
        self.worktree = LocalWorktree("ses_1", self.user.cwd, self.agent.cwd)
        self.summary = None
        self._numbers = count()
        self._changes = GitChanges(
            blobs=self.blobs,
            work=root / "work",
            private=(),
            limit=1 << 20,
            search_path=os.environ["PATH"],
            worktree_base=lambda _: base,
        )

    def work(self, action):
        """Run one turn. `action` is a script or a function."""
        run = SimpleNamespace(id=f"run_{next(self._numbers)}", session_id="ses_1", attempt=1)
        baseline = self._changes.begin(
            session_value("ses_1", worktree=self.user.cwd), run, self.agent.place, continues=False
        )
        _ = action() if callable(action) else self.agent.shell(action)
        self.warnings = baseline.restore_stashes()
        self.summary = baseline.session_diff()
        assert self.summary.error is None, self.summary.error

    def apply(self, **options):
        return apply_session(Server(self.blobs, self.summary), self.user.cwd, "ses_1", **options)

    def list_unapplied(self):
        """Return the files because of which `discard` refuses."""
        return self.worktree.inspect().unapplied

    def read_edits(self):
        """Return the difference that the worktree's current files make to the last turn's change."""
        patch = self.blobs.get(self.summary.blob) if self.summary.blob else b""
        return self.worktree.read_edits(SessionPatch(patch=patch, base=self.summary.base, head=self.summary.head))
