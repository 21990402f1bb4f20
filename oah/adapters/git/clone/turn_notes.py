"""Keep the records of a run's turns beside the files that they describe."""

import contextlib
import json

from oah.adapters.git.clone.shell import CloneShell
from oah.core.policy.repositories.publishing import REVIEW_FILE
from oah.core.policy.storage.shared_bases import LOSS_NOTE
from oah.ports.clone import NoteKind

_FILES = {NoteKind.TURN: ".git/oah-turn", NoteKind.WORK: ".git/oah-describing", NoteKind.SCRIPT: ".git/oah-script"}


class GitTurnNotes:
    """Implements `TurnNotes`."""

    def __init__(self, shell: CloneShell) -> None:
        self._shell = shell

    def read(self, kind: NoteKind) -> str:
        return self._shell.notes.read(_FILES[kind])

    def write(self, kind: NoteKind, text: str) -> None:
        self._shell.notes.write(_FILES[kind], text)

    def write_review(self, text: str) -> None:
        if text:
            self._shell.notes.write(REVIEW_FILE, text)
        else:
            self._shell.notes.remove(REVIEW_FILE)

    def read_losses(self) -> list[str] | None:
        if not self._shell.notes.exists(LOSS_NOTE):
            return None
        with contextlib.suppress(ValueError, TypeError):  # The agent can write the note.
            return list(map(str, json.loads(self._shell.notes.read(LOSS_NOTE))))
        return []

    def forget_losses(self) -> None:
        self._shell.notes.remove(LOSS_NOTE)
