"""Prepare an attempt's working directory, and report its usage and file changes afterwards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from oah.core.model.report import DiffSummary
from oah.core.model.resources import ResourceLimits
from oah.core.model.run import Outcome, RunStatus, StartReason
from oah.core.model.session import Session
from oah.core.model.usage import UNKNOWN_USAGE
from oah.core.parsing.patch_scan import patch_contains_secret
from oah.core.parsing.secret_mask import RUN_KEY_MASK, SecretMask
from oah.errors import AgentError, OahError, RequestError
from oah.ports.agent import TurnResult
from oah.ports.homes import PreparedHome
from oah.ports.resources import ResourceMonitor
from oah.ports.store.results import UploadStore
from oah.ports.store.types import Settlement
from oah.ports.telemetry import Telemetry
from oah.ports.workdir import ChangeTracker, LocalDirectories
from oah.worker.state.assignments import Assignment

_CONTINUATIONS = (StartReason.RETRIED, StartReason.RECOVERED, StartReason.RELEASED)


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptReporter:
    """Collects an attempt's usage and file changes. Called from slot threads, under the session's lease."""

    uploads: UploadStore
    directories: LocalDirectories
    changes: ChangeTracker
    resources: ResourceMonitor
    read_blob: Callable[[str], bytes | None]
    telemetry: Telemetry

    def start_measuring(self, assignment: Assignment) -> None:
        """Measure and limit the session's processes from now on."""
        started = assignment.started
        if assignment.meter is None:
            options = started.session.options
            limits = ResourceLimits(options.get("max_memory_bytes"), options.get("max_processes"))
            assignment.meter = self.resources.begin(started.session.id, limits)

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
        """Add a finished turn's token usage and warnings to its attempt."""
        assignment.source = result.source
        logged, assignment.progress = assignment.progress.usage, replace(assignment.progress, usage=UNKNOWN_USAGE)
        if logged and not result.usage:  # A checkpoint may already have counted it.
            result = replace(result, usage=logged)
        if assignment.checkpoint_error is not None:
            result = replace(result, warnings=(*result.warnings, f"a checkpoint failed: {assignment.checkpoint_error}"))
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
        # The proxy's total also includes requests that were sent outside the turns.
        if assignment.requests is not None and (metered := assignment.requests.total):
            assignment.usage = assignment.usage.at_least(metered)
        if assignment.network is not None:
            refused = map(assignment.mask.text, assignment.network.take_warnings())
            assignment.warnings = tuple(dict.fromkeys((*assignment.warnings, *refused)))
        outcome = self._complete(assignment, self._add_resources(assignment, settlement.outcome))
        if (error := outcome.error) is not None:
            outcome = replace(outcome, error=replace(error, message=assignment.mask.text(error.message)))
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
        if (workflow := assignment.workflow) is not None:
            report = replace(outcome.report, check=workflow.check, publication=workflow.publication)
            outcome = replace(outcome, report=report)
        if baseline is None:
            return outcome
        if workflow is not None or session.worktree is not None:
            whole = self._flag_secrets(baseline.session_diff(), assignment.mask)
            outcome = replace(outcome, report=replace(outcome.report, session_diff=whole))
        diff, home = self._flag_secrets(baseline.diff(), assignment.mask), outcome.home or session.home
        if outcome.home_mode is not None and home is not None:
            outcome = replace(outcome, home=replace(home, branch=baseline.branch()))
        if outcome.status in (RunStatus.COMPLETED, RunStatus.CANCELLED):
            baseline.discard()
        return replace(outcome, report=replace(outcome.report, diff=diff))

    def _add_resources(self, assignment: Assignment, outcome: Outcome) -> Outcome:
        if (meter := assignment.meter) is None:
            return outcome
        self.resources.end(assignment.fence.session_id)
        if meter.violation is not None and outcome.status is RunStatus.FAILED:
            outcome = replace(outcome, error=meter.violation)
        if not meter.peak_memory_bytes:  # No process was started.
            return outcome
        report = replace(outcome.report, cpu_seconds=meter.cpu_seconds, peak_memory_bytes=meter.peak_memory_bytes)
        return replace(outcome, report=report)

    def _flag_secrets(self, diff: DiffSummary, mask: SecretMask) -> DiffSummary:
        """Flag a patch that contains a secret, or that cannot be checked. Masking it would break `git apply`."""
        if mask is RUN_KEY_MASK:
            return diff
        try:
            patch = b"" if diff.blob is None else self.read_blob(diff.blob)
        except OahError:
            patch = None
        found = patch is None or patch_contains_secret(patch, mask)
        return replace(diff, contains_secret=found, error=mask.data(diff.error), warning=mask.data(diff.warning))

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
