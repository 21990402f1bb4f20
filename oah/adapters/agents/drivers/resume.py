"""Select the conversation to resume, validate or repair its transcript, and track its reference.

Transcripts are written by an untrusted agent. Links out of its home are never followed, and only regular files owned by
the agent's user are modified.

A repair removes a partial last line, and an unanswered tool call if the profile's `dangling` says so. Damage in the
middle of a transcript is not repaired. The reference is recorded before the first turn, so a first run can resume after
a crash.

Two screen sessions that share a transcript directory cannot be told apart if they send the same first prompt at once.
"""

import os
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from oah.adapters.agents.logs.checkpoint import Checkpoint, Rewind
from oah.adapters.agents.session_files import SessionFiles
from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.conversation import parse_resume_rules
from oah.core.dialogue.config.signals import SignalRules
from oah.core.dialogue.transcripts.reply import TranscriptReplyRules, extract_transcript_reply
from oah.core.dialogue.transcripts.resume_rules import (
    REF_PLACEHOLDER,
    ResumeRules,
    extract_ref_from_path,
    is_valid_session_ref,
)
from oah.core.dialogue.transcripts.validation import TranscriptState, TranscriptValidation, validate_transcript
from oah.errors import AgentError
from oah.files.confined import ConfinedFile, Match
from oah.ports.agent import RESUME_REFUSED, AgentKind, ResumeInfo, TurnRequest

TAIL_BYTES = 8 * 1024 * 1024
"""Bytes to inspect at the end of a transcript, where an interrupted write leaves damage."""
UNNAMED_REF = "last"
"""Placeholder reference for programs that can only resume their most recent conversation."""
_BACKUP_SUFFIX = ".oah-kept"
_MAX_TRANSCRIPTS = 10_000
_MAX_NEW_TRANSCRIPTS = 5
"""Number of new transcripts to search for a reply while the conversation's reference is unknown."""


class Conversation:
    """Resume state of one agent.

    Call `begin` first. `opening` holds the result, which can still change if the program refuses to resume.
    """

    def __init__(
        self, files: SessionFiles, tables: Mapping[str, Any], *, source: str, signals: SignalRules | None = None
    ) -> None:
        found = tables.get("resume")
        self.rules: ResumeRules | None = (
            None if found is None else parse_resume_rules(found, compile_re2, source=source)
        )
        self._files = files
        self._spec = files.spec
        self._has_signals = signals is not None
        self._existing_refs: frozenset[str] = frozenset()
        self._turns = 0
        self._checkpoint = None if self.rules is None else Checkpoint(files, self.rules, signals)
        self._logged_ref: str | None = None
        self._sizes: dict[ConfinedFile, int] = {}
        """Transcript sizes at the start of the turn."""
        self.opening = ResumeInfo(reason=self._spec.fresh_because, resumable=self.rules is not None)

    @property
    def is_resuming(self) -> bool:
        """Whether the program was asked to resume a conversation."""
        return self.opening.kind is not AgentKind.FRESH

    def begin(self) -> tuple[str, ...]:
        """Return the command-line arguments that resume or start a conversation, repairing the transcript if needed."""
        rules = self.rules
        if rules is None or self._checkpoint is None:
            return ()
        reason = self._spec.fresh_because
        if reason is None and self._checkpoint.restore() is Rewind.START_OVER:
            reason = "rolled_back"
        records = self._find_transcripts()
        self._existing_refs = frozenset(records)
        if reason is not None:
            return self._start_fresh(reason, before=self._spec.session_ref)
        return self._select(rules, records)

    def save_checkpoint(self, run_id: str, turn: str = "") -> None:
        """Record the conversation's state before a turn, so that the next `begin` can remove that turn."""
        if self._checkpoint is not None:
            is_first = not self.is_resuming and not self._turns
            self._checkpoint.save(run_id, self.opening.session_ref, first=is_first, turn=turn)

    def find_logs(self) -> dict[ConfinedFile, int]:
        """Return the conversation's files with their sizes."""
        return {} if self._checkpoint is None else self._checkpoint.list_transcripts(self.opening.session_ref)

    def has_checkpoint_for(self, request: TurnRequest) -> bool:
        return self._checkpoint is not None and self._checkpoint.covers(request)

    def mark_repeat(self, request: TurnRequest) -> TurnRequest:
        """Add a note to the prompt if the conversation still has an earlier attempt of the same run.

        A program whose profile has no `[signals]` table may not be a model, so its input is never changed.
        """
        return self._checkpoint.mark_repeat(request) if self._checkpoint and self._has_signals else request

    def confirm_ref(self, ref: str | None) -> None:
        """Set the reference of the transcript that received this turn's prompt. It overrides any guess."""
        self._logged_ref = ref

    def _is_shared(self) -> bool:
        """Return whether transcripts are outside the home, where the newest may belong to another session."""
        rules = self.rules
        return rules is not None and self._files.locate_records(rules.record, rules.root)[0] != self._files.home

    def _select(self, rules: ResumeRules, records: dict[str, Match]) -> tuple[str, ...]:
        ref = self._spec.session_ref or (None if self._is_shared() else _newest(records))
        if ref is None or not is_valid_session_ref(ref):
            return self._start_fresh("first" if ref is None else "refused", before=None)
        if rules.record:
            if ref not in records:
                return self._start_fresh("no_record", before=ref)
            validation = self._validate_and_repair(records[ref].file)
            if validation.state is TranscriptState.BROKEN:
                return self._start_fresh("transcript_broken", before=ref)
            if validation.state is TranscriptState.CUT:
                self._mark_resumed(AgentKind.REPAIRED, ref, "record_cut")
                return rules.build_arguments(ref, new=False)
        self._mark_resumed(AgentKind.RESUMED, ref, None)
        return rules.build_arguments(ref, new=False)

    def raise_if_refused(self, text: str) -> None:
        """Raise AgentError `resume_refused` if the output of a failed start shows that the program cannot resume.

        If the profile has no refusal patterns, every failed start while resuming counts as a refusal.
        """
        rules = self.rules
        if rules is not None and self.is_resuming and (not rules.refused or rules.is_refusal(text)):
            raise AgentError(
                f"the program could not resume conversation {self.opening.session_ref}", code=RESUME_REFUSED
            )

    def reset_after_refusal(self) -> None:
        """Switch to a new conversation after the program refused to resume."""
        self._start_fresh("refused", before=self.opening.session_ref)

    def clear_ref(self) -> None:
        """Clear the generated reference when the program will choose its own."""
        self.opening = replace(self.opening, session_ref=None)

    def update_ref(self, shown: Callable[[], str] = str, *, reported: str | None = None) -> str | None:
        """Update and return the conversation reference at the end of a turn.

        `reported` is a reference that the program returned. `shown` returns screen text that may contain one.
        """
        rules, known = self.rules, self.opening.session_ref
        if rules is None:
            return reported
        reported = reported or self._logged_ref
        found = (
            reported or (rules.capture_ref(shown()) if rules.capture is not None else None) or self._latest_ref(known)
        )
        if found is None and known is None and not any(REF_PLACEHOLDER in part for part in rules.argv):
            found = UNNAMED_REF
        reason = None if self.opening.reason == "forked" else self.opening.reason
        if found is not None and found != known and is_valid_session_ref(found):
            forked = (self.is_resuming or self._turns > 0) and known not in (None, UNNAMED_REF)
            before = known if forked else self.opening.before
            reason = "forked" if forked else reason
            self.opening = replace(self.opening, session_ref=found, before=before)
        self._turns += 1
        self.opening = replace(self.opening, reason=reason)
        return self.opening.session_ref

    # Selecting a conversation

    def _start_fresh(self, reason: str, *, before: str | None) -> tuple[str, ...]:
        assert self.rules is not None
        ref = str(uuid.uuid4()) if self.rules.new else None
        self.opening = ResumeInfo(kind=AgentKind.FRESH, reason=reason, session_ref=ref, before=before, resumable=True)
        return () if ref is None else self.rules.build_arguments(ref, new=True)

    def _mark_resumed(self, kind: AgentKind, ref: str, reason: str | None) -> None:
        self.opening = ResumeInfo(kind=kind, reason=reason, session_ref=ref, resumable=True)

    def _find_transcripts(self, record: str = "") -> dict[str, Match]:
        """Return the transcripts by reference, oldest first.

        File timestamps are coarse. On a tie, the current conversation sorts first, because the other one started later.
        """
        rules = self.rules
        if rules is None or not (record or rules.record):
            return {}
        directory, pattern = self._files.locate_records(record or rules.record, rules.root)
        matches = directory.find(pattern.replace(REF_PLACEHOLDER, "*"), limit=_MAX_TRANSCRIPTS)
        found = [(ref, each) for each in matches if (ref := extract_ref_from_path(pattern, each.name)) is not None]
        current = self.opening.session_ref
        return dict(sorted(found, key=lambda pair: (pair[1].modified_ns, pair[0] != current, pair[0], pair[1].name)))

    def _latest_ref(self, known: str | None) -> str | None:
        """Return the newest transcript's reference, unless it is another conversation that predates this agent."""
        if (self._has_signals or self._files.moved) and self._is_shared():
            return None
        newest = _newest(self._find_transcripts())
        return None if newest is None or (newest in self._existing_refs and newest != known) else newest

    # Reading replies

    def begin_turn(self, rules: TranscriptReplyRules) -> None:
        """Record the transcript sizes so that earlier content is excluded from this turn's reply."""
        self._sizes = {each.file: each.size for each in self._find_transcripts(rules.file).values()}

    def find_reply(self, text: str, shown: str, rules: TranscriptReplyRules) -> str | None:
        """Return this turn's full reply to `text` from the transcript.

        Newly created transcripts are searched if the known one has no match. Returns None unless exactly one reply ends
        with `shown`.
        """
        records = {ref: each.file for ref, each in self._find_transcripts(rules.file).items()}
        known = self.opening.session_ref
        known_paths = [path for ref, path in records.items() if ref == known]
        found = [reply for path in known_paths if (reply := self._read_reply(path, text, shown, rules)) is not None]
        if not found:
            new = [path for ref, path in records.items() if ref not in self._existing_refs and ref != known][
                -_MAX_NEW_TRANSCRIPTS:
            ]
            found = [reply for path in new if (reply := self._read_reply(path, text, shown, rules)) is not None]
        return found[0] if len(found) == 1 else None

    def _read_reply(self, transcript: ConfinedFile, text: str, shown: str, rules: TranscriptReplyRules) -> str | None:
        try:
            with transcript.open() as file:
                begin = max(file.seek(0, os.SEEK_END) - TAIL_BYTES, self._sizes.get(transcript, 0))
                file.seek(max(begin - 1, 0))  # start one byte early so that only an earlier line is skipped
                return extract_transcript_reply(file.read(TAIL_BYTES + 1), text, shown, rules, partial=begin > 0)
        except OSError:
            return None  # ignore unreadable transcripts

    # Validation and repair

    def _validate_and_repair(self, transcript: ConfinedFile) -> TranscriptValidation:
        """Validate the transcript and truncate any damaged tail, saving the removed bytes next to it."""
        assert self.rules is not None
        if transcript.path.suffix != ".jsonl":
            return TranscriptValidation(TranscriptState.SOUND, 0)
        try:
            with transcript.open(writable=True) as file:
                status = os.fstat(file.fileno())
                begin = max(status.st_size - TAIL_BYTES, 0)
                file.seek(begin)
                tail = file.read()
                found = validate_transcript(tail, self.rules.records, partial=begin > 0)
                if found.state is TranscriptState.CUT:
                    _back_up_tail(transcript, tail[found.keep :])
                    file.truncate(begin + found.keep)
                    if found.newline:
                        file.seek(0, os.SEEK_END)
                        file.write(b"\n")
                    file.flush()
                    os.fsync(file.fileno())
                return found
        except OSError as error:
            return TranscriptValidation(TranscriptState.BROKEN, 0, f"the transcript cannot be read: {error.strerror}")


def _back_up_tail(transcript: ConfinedFile, tail: bytes) -> None:
    """Save removed bytes in a sibling file that programs will not mistake for a transcript."""
    for number in range(1, 100):
        with suppress(FileExistsError):
            replace(transcript, name=f"{transcript.name}{_BACKUP_SUFFIX}-{number}").create(tail)
            return


def _newest(records: dict[str, Match]) -> str | None:
    return next(reversed(records), None)
