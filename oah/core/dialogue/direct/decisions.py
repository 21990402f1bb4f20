"""Pair the options of a permission request with the program's own responses."""

from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.dialogue.protocol.permissions import PermissionOption


@dataclass(frozen=True, slots=True)
class Decision:
    """One way to answer. `kind` is that of a `PermissionOption`, and `response` goes to the program."""

    kind: str
    name: str
    response: Json


@dataclass(frozen=True, slots=True)
class ToolRequest:
    """A tool call that needs permission. `refusal` is the response if the request is dismissed."""

    call: Json
    decisions: tuple[Decision, ...]
    refusal: Json

    @property
    def options(self) -> tuple[PermissionOption, ...]:
        """The options to offer."""
        return tuple(PermissionOption(str(number), each.kind, each.name) for number, each in enumerate(self.decisions))

    def respond(self, answer: Json) -> Json:
        """Return the program's response for an ACP answer. Anything but an offered option refuses the call."""
        responses = {str(number): each.response for number, each in enumerate(self.decisions)}
        return responses.get(get_text(answer, "outcome", "optionId"), self.refusal)
