"""Interface for moving files between a lead and its children, which may be on different hosts.

A *lead* is a session whose agent delegates tasks. Each *child* is a session that works on a copy of the lead's files.
The lead can then *apply* the child's change, which merges that change into its own files.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.applies import MergeStart
from oah.core.model.sessions.delegation import Child, Delivery, GitActivity, Merge, Postponed, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.parsing.patch import FilePatch
from oah.ports.homes import PreparedHome


class FileExchange(Protocol):
    """Moves files between a delegating session (the lead) and its child sessions, during one attempt of a run.

    Methods raise OahError or OSError, and must not be called concurrently.
    """

    def receive(self, name: str, files: SharedFiles | None) -> Delivery | Postponed | None:
        """Update a child's directory to its lead's commit and files, keeping the work that the lead has not merged.

        Returns None if an earlier run has received these files.
        """
        ...

    def restore_lead_work(self, name: str) -> GitActivity:
        """Put back the lead's work that a child's git commands have taken out of its files, and describe them.

        Call this before the child's change is captured, which would otherwise undo that work.
        """
        ...

    def adopt_lead_edits(self) -> None:
        """Count the lead's edits that a child has received so far as part of the child's whole change.

        A worker of release 0.8.0 counts them so. If a later patch lacked them, that release's `apply` would undo them.
        """
        ...

    def copy_ignored(self, source: str, paths: Sequence[str]) -> list[str]:
        """Copy git-ignored `paths` from the lead's directory `source` to a child, and return the paths not copied.

        The child's agent must not be running.
        """
        ...

    def begin_work(self) -> None:
        """Record that the child's directory is ready, so that files written later count as its agent's work."""
        ...

    def list_left_behind(self) -> list[str]:
        """Return some of the child's new files that no patch has: ignored ones, and those in an empty submodule."""
        ...

    def locate(self) -> tuple[str, str]:
        """Return the top of the working tree, and the session's subdirectory in it."""
        ...

    def read_change(self, change: DiffSummary) -> list[FilePatch]:
        """Return the patch of each file that a child has changed."""
        ...

    def share(self, children: Sequence[Child], *, is_local: bool) -> SharedFiles | None:
        """Store the lead's commit and the files that git does not ignore, for its children to receive.

        Returns None outside a git repository.

        Args:
            children: The existing children that will get the files.
            is_local: Whether all children run on this host, where they can read the history in place.
        """
        ...

    def apply(self, child: Child, forbids: Callable[[str], bool], start: MergeStart = MergeStart.COUNTED) -> Merge:
        """Merge a child's change into the lead's files, completely or not at all. The index and the branch stay.

        `MergeStart.BASE` merges the child's whole change again. `MergeStart.LAST` first takes back an apply of the same
        change that has brought earlier work back.
        """
        ...

    def find_applied(self, children: Sequence[Child], *, inspects: bool) -> dict[SessionId, str]:
        """Return the digest of the change that the lead has merged from each child, by the child's session ID.

        With `inspects`, the lead's files are examined too, and a change of which they have nothing is left out.
        """
        ...

    def list_unresolved(self, child: Child) -> list[str]:
        """Return the files that still have conflict markers from the child's last merge."""
        ...

    def forget_applied(self, child: SessionId) -> None:
        """Delete the home's record that a child's change was merged, because the lead's files may be older."""
        ...


type OpenExchange = Callable[[Session, Run, PreparedHome, Callable[[], bool]], FileExchange]
"""The last argument returns whether the run was cancelled, which ends a stuck command."""
