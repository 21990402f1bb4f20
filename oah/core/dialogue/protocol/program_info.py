"""Track the model and the version that a program reports."""

from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.dialogue.turn_log import TurnLog

PROGRAM_UPDATE = "oah_program_update"
"""The update with which a direct client reports a `model`, a turn's `fallback` or a `version`. ACP has none."""
_MAX_CHARACTERS = 200


@dataclass(slots=True)
class ProgramIdentity:
    """The model and the version that an agent process has last reported. Each is empty until it is reported."""

    model: str = ""
    version: str = ""
    fallback: str = ""
    """The model that has replaced `model` in the current turn."""

    def observe(self, update: Json) -> None:
        """Follow a session update."""
        if get_text(update, "sessionUpdate") == PROGRAM_UPDATE:
            self.model = get_text(update, "model") or self.model
            self.version = get_text(update, "version") or self.version
            self.fallback = get_text(update, "fallback") or self.fallback

    def take_model(self, log: TurnLog) -> str | None:
        """Return the model that an ended turn has used.

        If the program has not reported one, this is the model of the first logged call, which is never a subagent's.
        """
        fallback, self.fallback = self.fallback, ""
        logged = (call.requested_model or call.served_model for call in log.calls)
        return _clean(fallback or log.fallback_model or self.model or next(logged, ""))

    def find_version(self) -> str | None:
        """Return the program's version."""
        return _clean(self.version)


def _clean(text: str) -> str | None:
    return text[:_MAX_CHARACTERS] if text and text.isprintable() else None
