"""Clone a repository again when the stored checkout that its sessions' snapshots share is damaged.

After a session is restored with the new clone's files, the session's git history is checked for missing objects.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.clone.salvage import verify_history
from oah.adapters.git.remote import GitRemote


@dataclass(frozen=True, slots=True, kw_only=True)
class GitCheckoutSource:
    """Downloads a repository to replace a damaged stored checkout. Implements `CheckoutSource`.

    `connect` takes the directory of a clone, and returns the `GitRemote` for that clone.
    """

    connect: Callable[[Path], GitRemote]
    base_commit: str | None

    def clone(self, into: Path, commit: str | None) -> None:
        self.connect(into.resolve()).copy_checkout(commit or self.base_commit)

    def verify_history(self, top: Path) -> None:
        verify_history(self.connect(top.resolve()).clone.shell)
