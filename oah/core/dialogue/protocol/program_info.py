"""Track the model and the version that a program reports."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.model.prices import ModelCall

PROGRAM_UPDATE = "oah_program_update"
"""The update with which a direct client reports a `model` or a `version`. ACP has none for that."""
_MAX_CHARACTERS = 200


@dataclass(slots=True)
class ProgramIdentity:
    """One process's latest statements. Each is empty until the program has made it."""

    model: str = ""
    version: str = ""

    def observe(self, update: Json) -> None:
        """Follow a session update."""
        if get_text(update, "sessionUpdate") == PROGRAM_UPDATE:
            self.model = get_text(update, "model") or self.model
            self.version = get_text(update, "version") or self.version

    def find_model(self, calls: Sequence[ModelCall]) -> str | None:
        """Return a turn's model. Without a statement, it is that of the first logged call, which is no subagent's."""
        logged = (call.requested_model or call.served_model for call in calls)
        return _clean(self.model or next(logged, ""))

    def find_version(self) -> str | None:
        """Return the program's version."""
        return _clean(self.version)


def _clean(text: str) -> str | None:
    return text[:_MAX_CHARACTERS] if text and text.isprintable() else None
