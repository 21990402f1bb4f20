"""Interface for the git worktrees that serve as sessions' working directories."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from oah.core.model.storage.home import Worktree


@dataclass(frozen=True, slots=True)
class WorktreeMetadata:
    """Contents of a worktree's metadata file. `made` means that creation finished, so an agent may have used it."""

    repo: str
    branch: str
    made: bool
    base: str | None = None
    """The commit that the branch started at. Unknown for worktrees of releases up to 0.2.0."""
    offline: bool = False
    """Whether a session that may reach only a list of allowed hosts has used the worktree."""


class Worktrees(Protocol):
    """Creates, moves and removes worktrees. In each method, `at` is the path of a session's working directory."""

    def read_metadata(self, at: Path) -> WorktreeMetadata | None:
        """Return what OAH recorded about a worktree, or None if that record is missing or invalid."""
        ...

    def state_directory(self, at: Path) -> Path:
        """Return the directory that holds a worktree's exported git state."""
        ...

    def ensure(self, at: Path, session_id: str, worktree: Worktree) -> list[str]:
        """Create the worktree unless it exists, and return any warnings. Call it only while no agent is alive.

        A partial worktree is never used, and existing work is never discarded.

        Raises:
            AgentError: With code `repository_not_allowed`, `repository_missing`, `not_a_repository`, `ref_missing`,
                `worktree_occupied` (the path holds something else) or `worktree_failed` (creation failed).
        """
        ...

    def take_offline(self, at: Path) -> None:
        """Run all further git commands in the worktree without a network. Raises OSError."""

    def export(self, at: Path, *, with_history: bool) -> None:
        """Bring `state_directory` up to date. Raises AgentError `worktree_failed`, or OSError."""
        ...

    def adopt(self, at: Path, files: Path, session_id: str, worktree: Worktree) -> list[str]:
        """Move restored files to `at` and make them a worktree with the restored git state. Return any warnings.

        Raises OSError, or the errors of `ensure`.
        """
        ...

    def is_committed(self, at: Path) -> bool:
        """Return whether the repository holds all of a worktree's work."""
        ...

    def list_changes(self, at: Path, paths: Sequence[str], *, untracked: bool) -> list[str] | None:
        """Return the files below `paths` with unstaged edits, or with `untracked` also the new ones that git would add.

        `at` can be any working directory of a session. Returns None if git cannot tell, as outside a checkout.
        """
        ...

    def remove(self, at: Path) -> str | None:
        """Remove the worktree unless it has unsaved work. Return the reason for keeping it, or None if it was removed.

        Its branch is deleted only if another ref contains its commits. Files that git ignores do not count as work.
        """
        ...
