"""Interface for moving files between a lead and its children, which may be on different hosts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import Delegated, Merge, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.parsing.patch import FilePatch
from oah.ports.homes import PreparedHome


class FileExchange(Protocol):
    """The files of one attempt. Methods raise OahError or OSError, and must not be called concurrently."""

    def locate(self) -> tuple[str, str]:
        """Return the top of the working tree, and the session's subdirectory in it."""
        ...

    def read_change(self, change: DiffSummary) -> list[FilePatch]:
        """Return the files of a child's change."""
        ...

    def share(self) -> SharedFiles | None:
        """Store the current files that git does not ignore. Return None outside a git repository."""
        ...

    def receive(self, files: SharedFiles | None) -> None:
        """Commit a lead's files in a child's directory, as the base of its session diff, unless it has that base."""
        ...

    def apply(
        self, child: SessionId, delegated: Delegated, change: DiffSummary, forbids: Callable[[str], bool]
    ) -> Merge:
        """Merge the part of a child's change that the files lack. The index and the branch stay as they are."""
        ...

    def find_applied(self, child: SessionId) -> str | None:
        """Return the digest of the child's change that the files have."""
        ...

    def list_unresolved(self, child: SessionId, name: str) -> list[str]:
        """Return the files that still have conflict markers from the child's last merge."""
        ...

    def forget_applied(self, child: SessionId) -> None:
        """Delete that record, because the files may be older than it."""
        ...


OpenExchange = Callable[[Session, Run, PreparedHome], FileExchange]
