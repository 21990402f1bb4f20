"""Decide what a push does about files whose git filter the session's clone lacks.

A clone gets only the name of a filter, from `.gitattributes`. Without its command, git commits a file as it is.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError

_ENCRYPTING = re.compile(r"crypt|sops|vault|strongbox|secret|gpg|(?<![a-z])age(?![a-z])", re.IGNORECASE)


def check_missing_filters(paths_by_filter: Mapping[str, Sequence[str]]) -> list[str]:
    """Return a warning for each missing filter. Raises `publish_contains_secret` if its name suggests encryption."""
    for name, paths in paths_by_filter.items():
        if _ENCRYPTING.search(name):
            raise AgentError(
                f"the clone lacks the encrypting filter {name_files([name])}, so nothing was pushed: "
                f"{name_files(paths)} would reach the server in plain text",
                code="publish_contains_secret",
                hint="unlock the repository in its setup, or remove those changes from the files and from the commits",
            )
    return [
        f"the clone lacks the filter {name_files([name])}, so these files were pushed without it: {name_files(paths)}"
        for name, paths in paths_by_filter.items()
    ]
