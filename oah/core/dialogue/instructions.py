"""Decide when a conversation must be told its instructions again.

A program records the instructions with which a conversation began, and ignores those of a later start. Changed ones
therefore go before the next prompt. That also leaves the start of the conversation as the provider has cached it.
"""

import hashlib
from dataclasses import dataclass, replace

_UPDATE = (
    "<oah-instructions>\n"
    "These instructions replace all that OAH gave you earlier, including those in the system prompt.\n\n{}\n"
    "</oah-instructions>"
)


@dataclass(frozen=True, slots=True)
class KnownInstructions:
    """The instructions that a conversation has.

    Attributes:
        digest: Identifies their text. It is empty if that text is uncertain.
        updated_by: The last run whose prompt carried instructions, or empty if none has.
    """

    digest: str = ""
    updated_by: str = ""

    @classmethod
    def of(cls, text: str, *, updated_by: str = "") -> KnownInstructions:
        """Return the state of a conversation that has received this text."""
        return cls(hashlib.sha256(text.encode(errors="replace")).hexdigest(), updated_by)

    def matches(self, text: str) -> bool:
        """Return whether the conversation is known to have this text."""
        return self.digest == self.of(text).digest

    def without_updates(self) -> KnownInstructions:
        """Return the state after the conversation has lost or summarized prompts. Its system prompt remains."""
        return replace(self, digest="") if self.updated_by else self


def join_instructions(*texts: str | None) -> str:
    """Join the instructions of several sources, leaving out empty ones."""
    return "\n\n".join(filter(None, texts))


def format_update(text: str) -> str:
    """Return the block that replaces a conversation's instructions."""
    return _UPDATE.format(text or "There are no such instructions any more.")
