"""Record where each pass of a change's script began, and return there before the next attempt.

The record is stored in the clone, so it matches the files in every snapshot and after the loss of a worker.
"""

import json
from dataclasses import KW_ONLY, asdict, dataclass, replace

from oah.core.model.changes.change import UNAPPROVED
from oah.core.model.runs.run import Run
from oah.core.policy.changes.scripts import Progress, ScriptPass, plan_attempt, refuse_continuation
from oah.core.policy.runs.continuation import is_asked_to_continue
from oah.errors import AgentError
from oah.ports.clone import Clone, NoteKind
from oah.services.repositories.attempt import CheckoutRecord, digest_text

_START_OVER = "close this repository with `oah change close --repo`, and start it again"


@dataclass(frozen=True, slots=True)
class ScriptPasses:
    """Tracks the executions of a change's script in one clone. Each execution is a *pass*. Methods raise AgentError."""

    run: Run
    clone: Clone
    _: KW_ONLY
    agent: str

    def prepare(self, record: CheckoutRecord) -> bool:
        """Undo the last pass if this run replaces it, and return whether the script has to run.

        It does not run again if its result is already published.
        """
        last = self._read()
        plan = plan_attempt(last, self._describe(record))
        if plan == "skip":
            record.warn("the script did not run again, because its result is already published")
        elif plan == "rewind" and last is not None:
            self._require_permission_to_repeat()  # A refused run must keep its edits.
            self._write(replace(last, progress="running"))  # An interrupted rewind leaves half of the pass.
            try:
                self.clone.history.rewind_script(last.ignored)
            except AgentError as error:
                message = f"cannot undo the edits of run {last.run_id}: {error.message}"
                raise AgentError(message, code=error.code, hint=_START_OVER) from error
            self.forget()
            if last.run_id != self.run.id:
                record.warn(f"an unsuccessful run's edits were discarded ({last.run_id})")
        return plan != "skip"

    def forget(self) -> None:
        """Drop the record, so that the next pass builds on the current files."""
        self.clone.notes.write(NoteKind.SCRIPT, "")

    def require_whole(self) -> None:
        """Refuse to publish the files of a script that was cut short."""
        if (last := self._read()) is not None and last.progress == "running":
            message = f"nothing was published, because the script of run {last.run_id} did not complete"
            raise AgentError(message, code=UNAPPROVED, hint="requeue that run, or start a corrected script")

    def begin(self, record: CheckoutRecord) -> None:
        """Remember the files that precede the script."""
        self._require_permission_to_repeat()
        self.forget()  # The earlier note must never describe the new starting point.
        ignored = self.clone.history.mark_script_start()
        self._write(replace(self._describe(record), ignored=tuple(ignored)))
        if self.agent == "shell" and self.run.input.startswith("#!"):
            record.warn("the agent `shell` ignores the script's #! line; use --agent exec")

    def advance(self, progress: Progress) -> None:
        """Record that this run's script has ended successfully, or has passed the check."""
        if (last := self._read()) is not None and last.run_id == self.run.id:
            self._write(replace(last, progress=progress))

    def _require_permission_to_repeat(self) -> None:
        if is_asked_to_continue(self.run):
            raise refuse_continuation(self.run, AgentError)

    def _describe(self, record: CheckoutRecord) -> ScriptPass:
        script = digest_text(self.run.input)
        return ScriptPass(run_id=self.run.id, script=script, published_commit=record.state.published_commit)

    def _read(self) -> ScriptPass | None:
        if not (note := self.clone.notes.read(NoteKind.SCRIPT)):
            return None
        try:
            fields = json.loads(note)
            last = ScriptPass(**{name: fields[name] for name in ScriptPass.__slots__})
            return replace(last, ignored=tuple(map(str, last.ignored)))
        except ValueError, LookupError, TypeError:  # A script can write the note.
            message = "the clone's record of the last script is damaged"
            raise AgentError(message, code="repository_failed", hint=_START_OVER) from None

    def _write(self, script: ScriptPass) -> None:
        self.clone.notes.write(NoteKind.SCRIPT, json.dumps(asdict(script)))
