"""Give a clone's git filters the variables that they have when the agent or the check runs git."""

import contextlib
import re
from pathlib import Path

from oah.adapters.git.notes import Notes
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.files.confined import Tree
from oah.ports.repositories import FilterVariables

_SYSTEM_FILE = Path("/etc/gitconfig")
_MAY_HAVE_FILTER = re.compile(
    r'\[\s*filter(?! "lfs")|\bpath\s*=(?! (~/\.gitconfig-oah|~/\.config/git/config|/etc/gitconfig)$)',
    re.IGNORECASE | re.MULTILINE,
)
"""Matches a filter other than LFS, or an included file other than those that OAH includes."""


def build_filter_environment(
    variables: FilterVariables, *, top: Path, home: Path, user: AgentUser, search_path: str
) -> dict[str, str]:
    """Return the variables to add to a git script's environment. A clone without its own filter gets none.

    Only git and its filters get the repository's `PATH`, so that it cannot replace the programs of OAH's scripts.
    """
    files = ((top, ".git/config"), (home, ".gitconfig"), (home, ".config/git/config"))
    texts = [Notes(Tree(root, (user.uid, user.gid))).read(name) for root, name in files]
    with contextlib.suppress(OSError):
        texts.append(_SYSTEM_FILE.read_text(encoding="utf-8", errors="replace"))
    if not any(map(_MAY_HAVE_FILTER.search, texts)):
        return {}
    found = dict(variables())
    if path := found.pop("PATH", None):
        found["OAH_FILTER_PATH"] = f"{path}:{search_path}"
    return found
