"""Remove a turn from a program's conversation by truncating the transcript to its size before that turn.

The checkpoint is a file in the session's home, so it moves between workers with the conversation. The agent can edit
it, but only files that the profile names and the agent owns are ever truncated.
"""

import hashlib
import json
import logging
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from pathlib import PurePath
from typing import Any

from oah.adapters.agents.logs.files import MAX_READ_BYTES, FileTail, LogFiles
from oah.adapters.agents.session_files import SessionFiles, rename_file
from oah.core.dialogue.config.signals import SignalRules
from oah.core.dialogue.transcripts.relocation import relocate_records
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.runs.steering import LoggedInputs
from oah.core.model.storage.checkpoint import OpenTurn
from oah.core.model.storage.home import MOVES_FILE
from oah.files.confined import ConfinedFile
from oah.ports.agent import TurnRequest

REPEAT_NOTE = " (An earlier attempt at this request was interrupted. Continue it, and do not redo finished steps.)"
_FILE = ".oah-checkpoint.json"
_DIGEST_BYTES = 4096
_UNREADABLE = (OSError, LookupError, TypeError, ValueError, AttributeError, OverflowError)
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
        self._moves = files.home.file(MOVES_FILE)
        self._saved: dict[str, Any] = {}
        self._kept_run: str | None = None
        self._turn_starts: dict[ConfinedFile, int] = {}
        self._logs = LogFiles(files, signals.root if signals else "=".join(resume.root))
        patterns = (*signals.files, *signals.extra_files) if signals else (resume.record,)
        self._patterns = [each for each in patterns if each and not each.startswith(("{scratch}", "{stdout}"))]

    def save(self, run_id: str, ref: str | None, *, first: bool, turn: str = "", answered: bool | None = None) -> None:
        """Record the transcript's size before a turn. `first` means that the conversation is still empty.

        If the turn repeats the saved one's input, the size before the first attempt is kept for a rollback. `answered`
        is False if the driver will call `set_answered`.
        """
        files = {file.name: [size, _digest(file, size)] for file, size in self.list_transcripts(ref).items()}
        saved = {"run": run_id, "first": first, "files": files, "turn": turn, "input": turn.rpartition("/")[0]}
        with suppress(*_UNREADABLE):
            earlier = _read_saved(self._file)
            if saved["input"] and earlier["input"] == saved["input"] and not first:
                saved["origin"] = earlier.get("origin") or {"first": earlier["first"], "files": earlier["files"]}
        self._write({**saved, "answered": answered})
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

    def set_answered(self, attempt: int) -> None:
        """Record that the model has responded in the saved turn, for drivers that do not read the transcript."""
        if (self._saved.get("answered"), self._saved.get("attempt")) != (True, attempt):
            self._write({**self._saved, "answered": True, "attempt": attempt})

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

    def _read(self) -> tuple[dict[str, Any], dict[ConfinedFile, tuple[int, Any]]]:
        """Return the saved checkpoint, and each transcript's size and digest in it. Raises one of `_UNREADABLE`."""
        saved = _read_saved(self._file)
        return saved, self._find_marks(saved)

    def _find_marks(self, saved: dict[str, Any]) -> dict[ConfinedFile, tuple[int, Any]]:
        marks = {name: (max(int(size), 0), digest) for name, (size, digest) in saved["files"].items()}
        moved = {PurePath(name).name: mark for name, mark in marks.items() if str(self._spec.session_ref) in name}
        transcripts = self.list_transcripts(self._spec.session_ref)
        return {file: marks.get(file.name) or moved.get(file.path.name, (0, "")) for file in transcripts}

    def _follow_moves(self) -> None:
        """Give the transcripts the session's new paths after a fork or a move, and keep the checkpoint valid."""
        if not self._moves.exists():
            return
        try:
            history = json.loads(self._moves.read(MAX_READ_BYTES))
            saved, marks = self._read() if self._file.exists() else ({}, {})
            for file in self.list_transcripts(self._spec.session_ref):
                if file.directory == self._file.directory and file.name.endswith(".jsonl"):
                    mark = _relocate(file, history, marks.get(file, (0, "")))
                    if saved and mark[0]:
                        saved["files"][file.name] = mark
                        self._file.replace(json.dumps(saved).encode())
            self._moves.remove()
        except _UNREADABLE as error:
            _log.warning("session %s: its transcript keeps former paths: %s", self._spec.session_id, error)

    def restore(self) -> Rewind:
        """Remove the latest turn if its run was voided, or if that run is repeated and the model never responded."""
        self._follow_moves()
        try:
            saved, files = self._read()
            run_id, first = str(saved["run"]), saved["first"]
        except _UNREADABLE:
            return Rewind.UNCHANGED
        repeated = run_id == self._spec.run_id
        self._kept_run = run_id if repeated else None
        if repeated:
            self._saved, self._turn_starts = saved, {file: size for file, (size, _) in files.items()}
        unanswered = repeated and (saved.get("answered") is False or self._is_unanswered(files))
        if not (unanswered if repeated else self._spec.is_voided(run_id)):
            return Rewind.UNCHANGED
        with suppress(*_UNREADABLE):
            if not repeated and _truncate(self._find_marks(saved["origin"])):
                return Rewind.START_OVER if saved["origin"]["first"] else Rewind.TRUNCATED
        if not _truncate(files):
            return Rewind.UNCHANGED if repeated else Rewind.START_OVER
        self._kept_run = None
        return Rewind.START_OVER if first else Rewind.TRUNCATED

    def list_transcripts(self, ref: str | None) -> dict[ConfinedFile, int]:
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


def read_logged_inputs(files: SessionFiles, rules: SignalRules, ref: str) -> LoggedInputs:
    """Return the inputs in a conversation's transcript, divided at the start of its latest turn."""
    try:
        saved = _read_saved(files.home.file(_FILE))
        run_id = str(saved["run"])
        starts = {PurePath(name).name: max(int(size), 0) for name, (size, _) in saved["files"].items()}
    except _UNREADABLE:
        run_id, starts = "", {}
    wanted = [rule for rule in rules.rules if rule.event in ("prompt", "steering")]

    def read(file: ConfinedFile, start: int, limit: int) -> list[str]:
        records = FileTail(file, start).read(limit)
        return [text for record in records for rule in wanted for each in rule.apply(record) if (text := each.text())]

    earlier, latest = [], []
    for file in LogFiles(files, rules.root).find(rules.files, ref):
        start = starts.get(file.path.name, 0)
        earlier += read(file, max(start - MAX_READ_BYTES, 0), min(start, MAX_READ_BYTES))
        latest += read(file, start, MAX_READ_BYTES)
    return LoggedInputs(run_id=run_id, latest=latest, earlier=earlier)


def _read_saved(file: ConfinedFile) -> Any:
    return parse_transcript_line(file.read(MAX_READ_BYTES))


def _relocate(file: ConfinedFile, history: list[dict[str, str]], mark: tuple[int, Any]) -> tuple[int, Any]:
    """Apply each move to a transcript, and return the checkpoint's new size and digest, if those were valid."""
    size, digest = mark
    is_valid = _digest(file, size) == digest
    with file.open() as opened:
        before, after = original = opened.read(size), opened.read()
    for moves in history:
        before, after = relocate_records(before, moves), relocate_records(after, moves)
    if (before, after) == original:
        return mark
    draft = file.directory.file(f"{file.name}.new")
    draft.replace(before + after)
    file.directory.call(rename_file, draft.name, file.name)
    return (len(before), _digest(file, len(before))) if is_valid else mark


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
    except OSError, OverflowError:
        return False
    return bool(files)


def _digest(file: ConfinedFile, size: int) -> str:
    try:
        with file.open() as opened:
            start = opened.seek(max(size - _DIGEST_BYTES, 0))
            return hashlib.sha256(opened.read(size - start)).hexdigest()
    except OSError, ValueError:
        return ""
