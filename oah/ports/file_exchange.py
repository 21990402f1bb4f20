"""Interface for moving files between a lead and its children, which may be on different hosts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import Child, Delivery, Merge, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.parsing.patch import FilePatch
from oah.ports.homes import PreparedHome


class FileExchange(Protocol):
    """The files of one attempt. Methods raise OahError or OSError, and must not be called concurrently."""

    def receive(self, name: str, files: SharedFiles | None) -> Delivery | None:
        """Give a child its lead's commit and files, with its own unapplied work on top.

        Returns None if an earlier run has received these files.
        """
        ...

    def adopt_lead_edits(self) -> None:
        """Count the lead's edits that a child has received so far as part of the child's whole change.

        A worker of release 0.8.0 counts them so. If a later patch lacked them, that release's `apply` would undo them.
        """
        ...

    def copy_ignored(self, source: str, paths: Sequence[str]) -> list[str]:
        """Give a child these ignored paths of its lead's directory `source`, and return those that it did not get.

        The child's agent must not be running.
        """
        ...

    def begin_work(self) -> None:
        """Note that the child's directory is ready, so that any later file is its agent's."""
        ...

    def list_left_behind(self) -> list[str]:
        """Return some of the child's new files that no patch has: ignored ones, and those in an empty submodule."""
        ...

    def locate(self) -> tuple[str, str]:
        """Return the top of the working tree, and the session's subdirectory in it."""
        ...

    def read_change(self, change: DiffSummary) -> list[FilePatch]:
        """Return the files of a child's change."""
        ...

    def share(self, children: Sequence[Child], *, is_local: bool) -> SharedFiles | None:
        """Store the commit and the files that git does not ignore. Return None outside a git repository.

        Args:
            children: The existing children that will get the files.
            is_local: Whether all children run on this host, where they can read the history in place.
        """
        ...

    def apply(self, child: Child, change: DiffSummary, forbids: Callable[[str], bool]) -> Merge:
        """Merge the part of a child's change that the files lack. The index and the branch stay as they are."""
        ...

    def find_applied(self, children: Sequence[Child], *, inspects: bool) -> dict[SessionId, str]:
        """Return the digests of the applied changes. If it `inspects` the files, a reverted change does not count."""
        ...

    def list_unresolved(self, child: Child) -> list[str]:
        """Return the files that still have conflict markers from the child's last merge."""
        ...

    def forget_applied(self, child: SessionId) -> None:
        """Delete the record of a merge, because the files may be older than it."""
        ...


OpenExchange = Callable[[Session, Run, PreparedHome], FileExchange]
