"""Prepare an attempt's working directory, and report its usage and file changes afterwards."""

from __future__ import annotations

from dataclasses import dataclass, replace

from oah.core.model.run import Outcome, RunStatus, StartReason
from oah.core.model.session import Session
from oah.core.model.usage import UNKNOWN_USAGE
from oah.errors import AgentError, RequestError
from oah.ports.agent import TurnResult
from oah.ports.homes import PreparedHome
from oah.ports.store.results import UploadStore
from oah.ports.store.types import Settlement
from oah.ports.telemetry import Telemetry
from oah.ports.workdir import ChangeTracker, LocalDirectories
from oah.worker.state.assignments import Assignment

_CONTINUATIONS = (StartReason.RETRIED, StartReason.RECOVERED, StartReason.RELEASED)


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptReporter:
    """Called from slot threads, under the session's lease."""

    uploads: UploadStore
    directories: LocalDirectories
    changes: ChangeTracker
    telemetry: Telemetry

    def begin(self, assignment: Assignment, place: PreparedHome) -> None:
        """Write pending uploads, then record the baseline of the diff.

        Raises AgentError `upload_failed`, or Unavailable.
        """
        started = assignment.started
        if assignment.baseline is not None:  # The agent is relaunched between two turns of one attempt.
            return
        if started.session.has_uploads:
            self._write_uploads(started.session, place)
        continues = started.reason in _CONTINUATIONS
        assignment.baseline = self.changes.begin(started.session, started.run, place, continues=continues)

    def add_turn(self, assignment: Assignment, result: TurnResult) -> None:
        """Count the usage of a finished turn."""
        assignment.source = result.source
        if result.warnings:
            assignment.warnings = tuple(dict.fromkeys((*assignment.warnings, *result.warnings)))
        if result.usage is UNKNOWN_USAGE:
            return
        usage, agent = result.usage.sanitized(), assignment.started.session.lane.profile
        assignment.usage += usage
        tokens = {"input": usage.input_tokens, "output": usage.output_tokens, "cached": usage.cached_tokens}
        for kind, count in tokens.items():
            if count is not None:
                self.telemetry.count("oah_tokens_total", count, agent=agent, kind=kind)
        if usage.cost_usd is not None:
            self.telemetry.count("oah_cost_usd_total", usage.cost_usd, agent=agent)

    def finish(self, assignment: Assignment, settlement: Settlement) -> Settlement:
        """Add the attempt's usage, source, diff and branch to its outcome."""
        outcome = self._complete(assignment, settlement.outcome)
        return settlement if outcome is settlement.outcome else replace(settlement, outcome=outcome)

    def _complete(self, assignment: Assignment, outcome: Outcome) -> Outcome:
        session, baseline = assignment.started.session, assignment.baseline
        if assignment.usage is not UNKNOWN_USAGE or assignment.source is not None or assignment.warnings:
            outcome = replace(
                outcome,
                report=replace(
                    outcome.report, usage=assignment.usage, source=assignment.source, warnings=assignment.warnings
                ),
            )
        if session.has_uploads and outcome.home_mode is not None:
            outcome = replace(outcome, uploads_saved=True)
        if baseline is None:
            return outcome
        diff, home = baseline.diff(), outcome.home or session.home
        if outcome.home_mode is not None and home is not None:
            outcome = replace(outcome, home=replace(home, branch=baseline.branch()))
        if outcome.status in (RunStatus.COMPLETED, RunStatus.CANCELLED):
            baseline.discard()
        return replace(outcome, report=replace(outcome.report, diff=diff))

    def _write_uploads(self, session: Session, place: PreparedHome) -> None:
        written = []
        try:
            directory = self.directories.open(session, place)
            for upload_id, upload in self.uploads.missing_from(session.id, place.state.place).items():
                directory.write(upload)
                written.append(upload_id)
        except RequestError as error:
            advice = f"to drop the pending uploads, run: oah session discard-uploads {session.id}"
            raise AgentError(f"cannot write an upload: {error.message}; {advice}", code="upload_failed") from error
        finally:
            self.uploads.mark_written(session.id, written, place.state.place)
