"""Put changed instructions before a conversation's next prompt.

A file in the session's home says which instructions the conversation has, so it moves and forks with the transcript.
If that file is missing or damaged, the instructions are sent once more.

The system prompt stays as it is, so the provider's prompt cache remains valid. A slash command cannot carry the
instructions, and its run gets a warning.
"""

import json
import logging
from contextlib import suppress
from dataclasses import asdict, replace

from oah.adapters.agents.session_files import open_home
from oah.core.dialogue.instructions import KnownInstructions, format_update, join_instructions
from oah.core.dialogue.protocol.fields import get_text
from oah.errors import Unavailable
from oah.ports.agent import AgentSpec, TurnRequest, TurnResult, TurnStatus

UNDELIVERED_WARNING = "the agent's instructions have changed, but only a prompt that is not a command can carry them"
_FILE = ".oah-instructions.json"
_MAX_BYTES = 4096
_NONE = KnownInstructions.of("")
_log = logging.getLogger(__name__)


class InstructionUpdates:
    """Tracks which instructions the conversation of one agent process has, and adds changed ones to a prompt."""

    def __init__(self, spec: AgentSpec) -> None:
        self._spec = spec
        self._file = open_home(spec).file(_FILE)
        self._known: KnownInstructions | None = None
        """The instructions that the conversation has, or None until the first turn."""
        self._sent: KnownInstructions | None = None
        """The instructions that the conversation will have if the current turn completes."""
        self._warnings: tuple[str, ...] = ()

    def begin_turn(self, request: TurnRequest, *, is_resumed: bool) -> str:
        """Return the text to put before the request's input, or "" if the conversation has its instructions."""
        known = self._known or self._open(is_resumed=is_resumed)
        text = self._add_users_own(request.instructions)
        self._sent, self._warnings = None, ()
        if known.matches(text):
            self._save(known.without_updates() if request.command else known)  # It may be `/clear` or `/compact`.
            return ""
        if request.command:
            self._warnings = (UNDELIVERED_WARNING,) if known.digest else ()
            self._save(replace(known, digest=""))
            return ""
        self._sent = KnownInstructions.of(text, updated_by=request.run_id)
        self._save(replace(self._sent, digest=""))
        return format_update(text)

    def end_turn(self, result: TurnResult, *, has_compacted: bool) -> TurnResult:
        """Record which instructions the conversation has after a turn, and add any warnings to the result.

        New instructions count only if the turn completed, because a program may drop an unfinished turn. A compaction
        may lose all updates.
        """
        if self._sent is not None and result.status is TurnStatus.COMPLETED:
            self._save(self._sent)
        if self._known is not None and has_compacted:
            self._save(self._known.without_updates())
        return replace(result, warnings=(*result.warnings, *self._warnings))

    def _add_users_own(self, text: str | None) -> str:
        user, at_launch = self._spec.user, self._spec.options.get("instructions")
        return join_instructions(user.instructions if user else "", at_launch if text is None else text)

    def _open(self, *, is_resumed: bool) -> KnownInstructions:
        at_launch = KnownInstructions.of(self._add_users_own(None))
        if not is_resumed:
            return at_launch
        stored = self._read()
        if stored is None:
            return _NONE if at_launch == _NONE else KnownInstructions()
        with suppress(Unavailable):
            if not (stored.updated_by and self._spec.is_voided(stored.updated_by)):
                return stored
        return stored.without_updates()

    def _read(self) -> KnownInstructions | None:
        try:
            stored = json.loads(self._file.read(_MAX_BYTES))
        except FileNotFoundError:
            return None
        except OSError, ValueError, RecursionError:
            return KnownInstructions()
        run_id = get_text(stored, "updated_by")
        return KnownInstructions(get_text(stored, "digest"), run_id if run_id.isidentifier() else "")

    def _save(self, known: KnownInstructions) -> None:
        if known == self._known:
            return
        self._known = known
        try:
            if known == _NONE:
                with suppress(FileNotFoundError):
                    self._file.remove()
            else:
                self._file.replace(json.dumps(asdict(known)).encode())
        except OSError as error:
            _log.warning("session %s: cannot record its agent's instructions: %s", self._spec.session_id, error)
