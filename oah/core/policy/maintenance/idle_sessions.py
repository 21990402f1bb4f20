"""Decide whether an idle session may be closed. Retention later deletes a closed session's files, so doubt keeps it."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.runs.report import RunReport
from oah.core.model.sessions.session import Session
from oah.core.model.storage.artifact import is_checkpoint_key
from oah.core.model.storage.home import EMPTY_SNAPSHOT

REF_FILES = (".git/HEAD", ".git/packed-refs", ".git/refs/", ".git/logs/refs/heads/")
"""The path prefixes of the files that `has_other_commits` needs."""
CLONE_FILES = (*REF_FILES, ".git/index", ".git/worktrees/")
"""The path prefixes of the files that `clone_has_hidden_work` needs."""
WORKTREE_FILES = ("admin/index", "nested/")
"""The path prefixes, in a worktree's saved git state, of the files that `worktree_has_hidden_work` needs."""
_CACHED_ROOT_TREE = re.compile(rb"TREE.{4}\0\d+ \d+\n", re.DOTALL)
_SERVER_REFS = ("refs/remotes/", "refs/oah/base", "refs/oah/synced", "refs/oah/retired")
_COPIED_FROM_SERVER = ("clone:", "branch: Created from refs/remotes/", "branch: Created from origin/")


class KeepReason(StrEnum):
    """Why an idle session stays open."""

    BUSY = "busy"
    PAUSED = "paused"
    AUTOMATED = "automated"
    UNPUBLISHED = "unpublished_work"
    UNAPPLIED = "unapplied_work"
    FILES = "has_files"
    LOST_FILES = "lost_files"
    PULL_REQUEST = "open_pull_request"
    UNKNOWN_PULL_REQUEST = "unreadable_pull_request"


@dataclass(frozen=True, slots=True)
class Activity:
    """A summary of a session's finished runs, which outlives them.

    Attributes:
        last_at: When the last run ended, or else when the session was created.
        secured_change: Set if the whole change is empty or published. It is `empty`, the patch's digest or the commit.
    """

    last_at: datetime
    secured_change: str | None = None

    def after_run(self, ended_at: datetime, report: RunReport | None) -> Activity:
        """Add the next run. One that never started has no `report`."""
        if report is None:
            return Activity(ended_at, self.secured_change)
        whole = report.session_diff
        if whole is not None and whole.warning:  # Git could not read some of the changed files.
            return Activity(ended_at)
        if whole is not None and whole.files == 0:
            return Activity(ended_at, "empty")
        digest = None if whole is None else whole.digest
        if report.publication is not None and report.publication.commit is not None:
            return Activity(ended_at, digest or report.publication.commit)
        # A run with an empty diff of its own proves nothing, because files can also change between runs.
        return Activity(ended_at, digest if digest == self.secured_change else None)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of searching a session's files for work to keep. `work` is the kind of work found, or None."""

    work: KeepReason | None


@dataclass(frozen=True, slots=True, kw_only=True)
class IdleSession:
    """An open session that has had no run for some time.

    Attributes:
        is_busy: Whether it has an unfinished run, a pending message or a live agent.
        is_automated: Whether a schedule or an event route submits to it.
        version: Changes whenever the session's runs or files do.
        verdict: The one that an earlier pass has recorded for this version.
    """

    session: Session
    activity: Activity
    is_busy: bool
    is_held: bool
    is_automated: bool
    version: str = field(default="", compare=False)
    verdict: Verdict | None = field(default=None, compare=False)


def find_use(idle: IdleSession) -> KeepReason | None:
    """Return why an idle session is expected to get more runs, or None if it is not."""
    if idle.is_busy:
        return KeepReason.BUSY
    if idle.is_held:
        return KeepReason.PAUSED
    if idle.is_automated or REPOSITORY_LABEL in idle.session.labels:  # A watch closes its own sessions.
        return KeepReason.AUTOMATED
    return None


def has_plain_files(session: Session) -> bool:
    """Return whether a session's files are in a directory of its own that git does not track."""
    return session.cwd is None and session.repository is None and session.worktree is None


def find_work(idle: IdleSession) -> KeepReason | None:
    """Return the kind of work that may exist only in this session. `FILES` applies unless its directory is empty."""
    session = idle.session
    home = session.home
    if session.has_uploads:
        return KeepReason.UNAPPLIED
    if home is not None and home.kept:
        return KeepReason.LOST_FILES
    if session.cwd is not None or home is None or (home.snapshot == EMPTY_SNAPSHOT and not home.unsaved):
        return None
    if session.repository is None and session.worktree is None:
        return KeepReason.FILES
    if idle.activity.secured_change is not None and not is_checkpoint_key(home.snapshot):
        return None
    return KeepReason.UNAPPLIED if session.repository is None else KeepReason.UNPUBLISHED


def clone_has_hidden_work(files: Mapping[str, bytes]) -> bool:
    """Return whether a clone may have work outside its diff: commits, staged changes or a linked worktree."""
    if any(path.startswith(".git/worktrees/") for path in files) or _may_have_staged(files.get(".git/index")):
        return True
    refs = {path: content for path, content in files.items() if path.startswith(REF_FILES)}
    return has_other_commits({path: content.decode(errors="surrogateescape") for path, content in refs.items()})


def worktree_has_hidden_work(files: Mapping[str, bytes]) -> bool:
    """Return whether a worktree may have staged changes, or has another worktree inside it."""
    return any(path.startswith("nested/") for path in files) or _may_have_staged(files.get("admin/index"))


def _may_have_staged(index: bytes | None) -> bool:
    """Return whether the content of a git index file may hold staged changes.

    A checkout, commit or reset caches the root tree in the index. Staging a change sets that tree's entry count to -1.
    """
    return index is not None and _CACHED_ROOT_TREE.search(index) is None


def has_other_commits(files: Mapping[str, str]) -> bool:
    """Return whether a clone may have a stash, or a branch with commits that its diff and its server both lack.

    `files` holds the texts of its `REF_FILES` by path. Unreadable refs, such as those in a reftable, count too.
    """
    refs = _parse_refs(files)
    head = files.get(".git/HEAD", "").strip()
    current = refs.get(head.removeprefix("ref: ")) if head.startswith("ref: ") else head
    if not current or "refs/stash" in refs:
        return True
    known = {current, *(commit for name, commit in refs.items() if name.startswith(_SERVER_REFS))}
    return any(
        name.startswith("refs/heads/") and commit not in known and not _is_server_copy(files, name, commit)
        for name, commit in refs.items()
    )


def _parse_refs(files: Mapping[str, str]) -> dict[str, str]:
    lines = (line.partition(" ") for line in files.get(".git/packed-refs", "").splitlines())
    packed = {name: commit for commit, _, name in lines if name.startswith("refs/")}
    loose = {path.removeprefix(".git/"): text.strip() for path, text in files.items() if path.startswith(".git/refs/")}
    return packed | loose


def _is_server_copy(files: Mapping[str, str], branch: str, commit: str) -> bool:
    """Return whether the branch's log shows that it has not moved since it was created from a branch of the server."""
    last_entry = files.get(f".git/logs/{branch}", "").rstrip().rpartition("\n")[2]
    move, _, message = last_entry.partition("\t")
    return move.split()[1:2] == [commit] and message.startswith(_COPIED_FROM_SERVER)
