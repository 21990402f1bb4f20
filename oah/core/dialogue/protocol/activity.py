"""Track whether a program says that it is working. It may continue after its response, or start a turn by itself."""

from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.dialogue.protocol.rules import ProtocolRules
from oah.core.parsing.json_paths import parse_selector

ACTIVITY_UPDATE = "oah_activity_update"
"""The update with which a direct client reports `is_working`. ACP has none for that."""


class ProgramActivity:
    """One process's latest state. A program that reports none counts as idle.

    Attributes:
        starts: How often the program has gone from idle to working.
    """

    def __init__(self, rules: ProtocolRules) -> None:
        self.is_working = False
        self.starts = 0
        self._state = parse_selector(rules.state_update)
        self._working_states = rules.working_states

    def observe(self, update: Json) -> None:
        """Follow a session update."""
        if get_text(update, "sessionUpdate") == ACTIVITY_UPDATE:
            self._set(is_working=update.get("is_working") is True)
        elif self._state is not None and (state := self._state.extract([update])):
            self._set(is_working=state in self._working_states)

    def _set(self, *, is_working: bool) -> None:
        if is_working and not self.is_working:
            self.starts += 1
        self.is_working = is_working
