"""Expand abbreviated IDs.

An ID is a kind, an underscore and 26 characters. These begin with a timestamp, so a suffix is the shortest unique
abbreviation. A prefix works too, with or without the kind.
"""

import re

from oah.core.model.access.actor import CALLER, split_key_actor
from oah.core.model.ids import WorkspaceId
from oah.errors import InvalidRequest
from oah.ports.store.sessions.short_ids import IdKind, ShortIdStore

ID_LENGTH = 26
_FRAGMENT = re.compile(r"[0-9a-hjkmnp-tv-z]{4,26}")
"""Part of an ID, in Crockford base 32."""


def is_abbreviation(kind: IdKind, text: str) -> bool:
    """Return whether the text may stand for an ID without being one."""
    if len(text) == len(kind) + ID_LENGTH and text.startswith(kind) and text.islower():
        return False
    return _FRAGMENT.fullmatch(text.strip().lower().removeprefix(kind)) is not None


def expand_id(store: ShortIdStore, kind: IdKind, text: str, workspace_id: WorkspaceId | None) -> str:
    """Return the ID that the text abbreviates, or the text itself if there is none.

    Raises `InvalidRequest` with the code `ambiguous_id` if several IDs match.
    """
    if not is_abbreviation(kind, text):
        return text
    fragment = text.strip().lower()
    prefix, suffix = (fragment, None) if fragment.startswith(kind) else (kind + fragment, fragment)
    matches = store.find_ids(kind, workspace_id, prefix=prefix, suffix=suffix, limit=3)
    if len(matches) > 1:
        raise InvalidRequest(
            f"'{fragment}' matches more than one {kind.name.lower()}, including {', '.join(sorted(matches))}",
            code="ambiguous_id",
            hint="use more characters, or the end of the ID",
        )
    return matches[0] if matches else text


def expand_actor(store: ShortIdStore, text: str, workspace_id: WorkspaceId | None, *, caller: str) -> str:
    """Return an actor filter with `caller` in the place of `me`, and with a key's full ID. Raises `InvalidRequest`."""
    if text == CALLER:
        return caller
    if not text.startswith("key:"):
        return text
    key, name = split_key_actor(text)
    key = "key:" + expand_id(store, IdKind.KEY, key.removeprefix("key:"), workspace_id)
    return key if name is None else f"{key}:{name}"
