"""Remove a turn from a program's conversation by truncating the transcript to its size before that turn.

The checkpoint is a file in the session's home, so it moves between workers with the conversation. The agent can edit
it, but only files that the profile names and the agent owns are ever truncated.
"""

from __future__ import annotations

import hashlib
import json
import logging
from dataclasses import replace
from enum import Enum, auto
from pathlib import PurePath
from typing import Any

from oah.adapters.agents.logs.files import MAX_READ_BYTES, FileTail, LogFiles
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.config.signals import SignalRules
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.storage.checkpoint import OpenTurn
from oah.files.confined import ConfinedFile
from oah.ports.agent import TurnRequest

REPEAT_NOTE = " (An earlier attempt at this request was interrupted. Continue it, and do not redo finished steps.)"
_FILE = ".oah-checkpoint.json"
_DIGEST_BYTES = 4096
_log = logging.getLogger(__name__)


class Rewind(Enum):
    """The result of `Checkpoint.restore`."""

    UNCHANGED = auto()
    TRUNCATED = auto()
    START_OVER = auto()
    """The turn was the first one, or it cannot be removed. The conversation must not be resumed."""


class Checkpoint:
    """The state of a session's conversation before its latest turn."""

    def __init__(self, files: SessionFiles, resume: ResumeRules, signals: SignalRules | None) -> None:
        self._spec, self._signals = files.spec, signals
        self._file = files.home.file(_FILE)
        self._saved: dict[str, Any] = {}
        self._kept_run: str | None = None
        self._turn_starts: dict[ConfinedFile, int] = {}
        self._logs = LogFiles(files, signals.root if signals else "=".join(resume.root))
        patterns = (*signals.files, *signals.extra_files) if signals else (resume.record,)
        self._patterns = [each for each in patterns if each and not each.startswith(("{scratch}", "{stdout}"))]

    def save(self, run_id: str, ref: str | None, *, first: bool, turn: str = "") -> None:
        """Record the transcript's size before a turn. `first` means that the conversation is still empty."""
        files = {file.name: [size, _digest(file, size)] for file, size in self._transcripts(ref).items()}
        self._write({"run": run_id, "first": first, "files": files, "turn": turn})
        self._kept_run = None

    def continue_turn(self) -> None:
        """Continue the saved turn instead of starting a new one.

        The saved transcript size stays, so a rollback removes the whole turn. Later prompts get no note about a repeat.
        """
        self._kept_run = None

    def covers(self, request: TurnRequest) -> bool:
        """Return whether the request is a follow-up to the saved turn. If so, the checkpoint must not be replaced."""
        return request.follows_up and self._saved.get("run") == request.run_id

    def mark_repeat(self, request: TurnRequest) -> TurnRequest:
        """Add a note to the prompt if `restore` left an earlier attempt of its run in the conversation.

        The prompt itself is always sent, because programs may drop an unfinished turn when they resume.
        """
        if request.run_id != self._kept_run or request.command or request.follows_up:
            return request
        return replace(request, input=request.input + REPEAT_NOTE)

    def set_answered(self, *, answered: bool, attempt: int = 0) -> None:
        """Record whether the model has responded in the saved turn, for drivers that do not read the transcript."""
        if (self._saved.get("answered"), self._saved.get("attempt")) != (answered, attempt):
            self._write({**self._saved, "answered": answered, "attempt": attempt})

    def close_turn(self) -> None:
        """Record that the saved turn must not be continued."""
        self._write({**self._saved, "turn": ""})

    def find_open_turn(self, signals: SignalRules | None) -> OpenTurn | None:
        """Return the turn that `restore` has left in the conversation, if the transcript has its prompt."""
        turn, attempt = self._saved.get("turn"), self._saved.get("attempt")
        if self._kept_run is None or not (turn and isinstance(turn, str) and attempt and isinstance(attempt, int)):
            return None
        for file, size in self._turn_starts.items():
            for record in FileTail(file, size).read():
                if signals is None or any(each.event == "prompt" and each.text() for each in signals.extract(record)):
                    return OpenTurn(turn, attempt)
        return None

    def _write(self, saved: dict[str, Any]) -> None:
        self._saved = saved
        try:
            self._file.replace(json.dumps(saved).encode())
        except OSError as error:
            _log.warning("run %s: cannot save the checkpoint for a rollback: %s", saved["run"], error)

    def restore(self) -> Rewind:
        """Remove the latest turn if its run was voided, or if that run is repeated and the model never responded."""
        try:
            with self._file.open() as file:
                saved = parse_transcript_line(file.read(MAX_READ_BYTES))
            run_id, first = str(saved["run"]), saved["first"]
            marks = {name: (max(int(size), 0), digest) for name, (size, digest) in saved["files"].items()}
        except (OSError, LookupError, TypeError, ValueError, AttributeError, OverflowError):
            return Rewind.UNCHANGED
        moved = {PurePath(name).name: mark for name, mark in marks.items() if str(self._spec.session_ref) in name}
        files = {
            file: marks.get(file.name) or moved.get(file.path.name, (0, ""))
            for file in self._transcripts(self._spec.session_ref)
        }
        repeated = run_id == self._spec.run_id
        self._kept_run = run_id if repeated else None
        if repeated:
            self._saved, self._turn_starts = saved, {file: size for file, (size, _) in files.items()}
        unanswered = repeated and (saved.get("answered") is False or self._is_unanswered(files))
        if not (unanswered if repeated else self._spec.is_voided(run_id)):
            return Rewind.UNCHANGED
        if not _truncate(files):
            return Rewind.UNCHANGED if repeated else Rewind.START_OVER
        self._kept_run = None
        return Rewind.START_OVER if first else Rewind.TRUNCATED

    def _transcripts(self, ref: str | None) -> dict[ConfinedFile, int]:
        """Return the sizes of the files that certainly belong to this conversation."""
        found = {} if ref is None and self._logs.shared else self._logs.find(self._patterns, ref)
        return {
            file: size
            for file, size in found.items()
            if not self._logs.is_moved(file) or (ref is not None and self._logs.ref_of(file, self._patterns) == ref)
        }

    def _is_unanswered(self, files: dict[ConfinedFile, tuple[int, Any]]) -> bool:
        """Return whether the turn holds only its prompt. Any work that it did is useful to the next attempt."""
        if self._signals is None:
            return False
        log = TurnLog()
        for file, (size, _) in files.items():
            for record in FileTail(file, size).read():
                for signal in self._signals.extract(record):
                    log.apply(signal)
        return log.started and not log.reply and not log.used_tools


def _truncate(files: dict[ConfinedFile, tuple[int, Any]]) -> bool:
    """Restore the files' earlier sizes. Return False if there are none or the program has rewritten one."""
    if any(size and _digest(file, size) != digest for file, (size, digest) in files.items()):
        return False
    try:
        for file, (size, _) in files.items():
            with file.open(writable=True) as opened:
                opened.truncate(size)
            if not size:
                file.remove()
    except (OSError, OverflowError):
        return False
    return bool(files)


def _digest(file: ConfinedFile, size: int) -> str:
    try:
        with file.open() as opened:
            start = opened.seek(max(size - _DIGEST_BYTES, 0))
            return hashlib.sha256(opened.read(size - start)).hexdigest()
    except (OSError, ValueError):
        return ""
