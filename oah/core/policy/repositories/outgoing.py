"""Name the work that a push would publish, and compare it with the diff that a person has read.

A file is *history-only* if an unpushed commit has content for it that the session's diff does not show, because a later
commit or edit has removed the file or restored it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence

from oah.core.model.repositories.outgoing import FileVersion, SessionChange
from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError

_ID_LENGTH = 16


def select_history_only(unpushed: Sequence[FileVersion], shown: Collection[FileVersion]) -> list[FileVersion]:
    """Return the versions whose path and content both have no place among those that a diff has `shown`."""
    paths = {each.path for each in shown}
    blobs = {each.blob for each in shown}
    return [each for each in unpushed if each.path not in paths and each.blob not in blobs]


def identify_change(entries: Sequence[str], history_only: Sequence[FileVersion]) -> str:
    """Return a name for a diff that changes with any content that its push would publish.

    `entries` has the modes, the object IDs and the path of each changed file.
    """
    parts = (*entries, *sorted(f"{each.blob} {each.path}" for each in history_only))
    return hashlib.sha256("\0".join(parts).encode(errors="surrogateescape")).hexdigest()[:_ID_LENGTH]


def require_same_change(required: str, found: SessionChange) -> None:
    """Raise `publish_changed` unless a push has exactly the diff that its caller has named."""
    if found.id != required:
        raise AgentError(
            f"nothing was pushed, because the session's diff is now {found.id} instead of {required}",
            code="publish_changed",
            hint="read it with `oah session diff`, and publish again; `--any-diff` publishes it unread",
        )


def describe_history_only(paths: Sequence[str]) -> list[str]:
    """Return a warning about the files that a push has published only in its history, if there are any."""
    return [f"the pushed commits also contain files that the diff does not show: {name_files(paths)}"] if paths else []
