"""Read the output of the shell function `describe_session_change`."""

from __future__ import annotations

import re

from oah.core.model.repositories.outgoing import FileVersion, SessionChange
from oah.core.policy.repositories.outgoing import identify_change, select_history_only

_ENTRY = re.compile(r":\d+ (\d+) \w+ (\w+) \w\0([^\0]+)\0")
_BLOB = re.compile(r"^(\w+) (.+)$", re.MULTILINE)
_DELETED = "000000"


def parse_session_change(output: str) -> SessionChange:
    """Return the facts about a clone's change. The session's diff and the push's gate must agree on them."""
    tips, _, rest = output.partition("\n\n")
    listing, _, objects = rest.rpartition("\0")
    head, synced, head_tree, tree = [*tips.split("\n"), "", "", ""][:4]
    entries = list(_ENTRY.finditer(listing))
    shown = [FileVersion(each[3], each[2]) for each in entries if each[1] != _DELETED]
    history_only = select_history_only([FileVersion(path, blob) for blob, path in _BLOB.findall(objects)], shown)
    return SessionChange(
        id=identify_change([each[0] for each in entries], history_only),
        history_only=tuple(sorted({each.path for each in history_only})),
        is_pushed=(head, head_tree) == (synced, tree),
    )
