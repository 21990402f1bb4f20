"""Clone a repository again when the stored checkout that its sessions' snapshots share is damaged.

After a session is restored with the new clone's files, the session's git history is checked for missing objects.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.command import UPSTREAM_REF
from oah.adapters.git.remote import GitRemote

_VERIFY_HISTORY = f"""
export GIT_CONFIG_GLOBAL=/dev/null XDG_CONFIG_HOME=/nonexistent
if ! is_complete --all; then
  GIT_REF_PARANOIA=1 g for-each-ref --format='%(refname)' refs/remotes {UPSTREAM_REF} | while read -r ref; do
    is_complete "$ref" || g update-ref --no-deref -d "$ref"
  done
fi
g rev-list --objects --quiet --all --indexed-objects $(g stash list --format=%H) || exit
[ ! -d .git/modules ] || find .git/modules -type d -name objects -prune | while read -r objects; do
  [ ! -e "${{objects%objects}}HEAD" ] ||
    g --git-dir="${{objects%objects}}" --work-tree=. rev-list --objects --quiet --branches HEAD -- || exit
done
"""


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
        self.connect(top.resolve()).clone.shell(_VERIFY_HISTORY)
