"""Keep the child sessions of different editor conversations apart when those conversations share an API key.

MCP's current revision has no sessions, so a conversation identifies itself in each call. A child's stored name ends
with a tag derived from that identifier, as in `tests@3fa9c2`. Calls that identify no conversation share the names
without a tag.
"""

import hashlib
from collections.abc import Collection
from dataclasses import dataclass

from oah.core.model.sessions.delegation import TAG_MARK


@dataclass(frozen=True, slots=True)
class Conversation:
    """One conversation in an editor.

    `suffix` is the tag that is appended to its children's names. The suffix is empty for an unidentified conversation.
    """

    suffix: str = ""

    @classmethod
    def identify(cls, *identifiers: object) -> Conversation:
        """Return the conversation of the first identifier that is a text and not empty."""
        for each in identifiers:
            if isinstance(each, str) and each:
                return cls(TAG_MARK + hashlib.sha256(each.encode(errors="replace")).hexdigest()[:6])
        return cls()

    def owns(self, stored_name: str) -> bool:
        """Return whether this conversation has started the child."""
        return stored_name == strip_tag(stored_name) + self.suffix

    def qualify(self, name: str) -> str:
        """Return the stored name of this conversation's child. A name with a tag stays as it is."""
        return name if TAG_MARK in name else name + self.suffix

    def resolve(self, name: str, stored_names: Collection[str]) -> str:
        """Return the stored name of the child that `name` refers to.

        This conversation's child takes precedence. Another conversation's child is found only if no other has that
        name.
        """
        own = self.qualify(name)
        namesakes = [each for each in stored_names if strip_tag(each) == name]
        return namesakes[0] if len(namesakes) == 1 and own not in stored_names else own


def strip_tag(stored_name: str) -> str:
    """Return a child's name without its conversation's tag, such as `tests` for `tests@3fa9c2`."""
    return stored_name.partition(TAG_MARK)[0]
