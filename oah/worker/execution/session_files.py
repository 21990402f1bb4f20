"""Prepare a session's directories before an attempt, and save them during and after it."""

from __future__ import annotations

import logging
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from datetime import timedelta

from oah.core.model.artifact import is_checkpoint_key
from oah.core.model.checkpoint import TurnPosition
from oah.core.model.home import FileWarning, FileWarningCode, SessionHome, carry_warnings
from oah.core.policy.continuation import TRANSCRIPT_LAG, has_begun_turn, turn_key
from oah.errors import AgentError, OahError
from oah.ports.agent import AgentKind
from oah.ports.homes import FILES_MISSING, PreparedHome
from oah.ports.store.types import Settlement
from oah.worker.context import WorkerContext
from oah.worker.state.assignments import Assignment

log = logging.getLogger(__name__)


class AttemptFiles:
    """Restores and saves an attempt's directories.

    Called from slot threads and their checkpoint threads, under the session's lease.
    """

    def __init__(self, context: WorkerContext) -> None:
        self._context = context

    def pin(self, assignment: Assignment) -> AbstractContextManager[None]:
        """Keep the session's directories in place while the attempt uses them."""
        context, session = self._context, assignment.started.session
        has_files = context.home_rules(session.lane.profile) is not None
        return context.homes.pin(session.id) if has_files else nullcontext()

    def prepare(self, assignment: Assignment) -> PreparedHome | None:
        """Return the directories for a new agent, or None if its profile has no files.

        Raises the errors of `Homes.prepare`, or Unavailable. After `files_missing`, the session is held.
        """
        context, session = self._context, assignment.started.session
        if assignment.place is not None:  # The agent is relaunched between two turns of one attempt.
            return replace(assignment.place, lost=None, omitted=(), forked=False)
        rules = context.home_rules(session.lane.profile)
        if rules is None:
            return None
        context.free_disk_space()
        try:
            place = assignment.place = context.homes.prepare(session, rules)
        except AgentError as error:
            if error.code == FILES_MISSING and session.home is not None:
                self._hold(assignment, session.home, error.message)
            raise
        # Record the warnings now, because a later attempt on this host could no longer detect their cause.
        if place.warnings:
            context.store.conversations.record_files(assignment.fence, place.state, place.warnings)
        if is_checkpoint_key(place.state.snapshot):
            position = context.homes.resume(place, session, rules, turn_key(assignment.started.run))
            if position is not None and (place.restored or position.place != place.state.place):
                assignment.restored = position
        return place

    def reuse(self, assignment: Assignment, place: PreparedHome) -> PreparedHome:
        """Assign a warm agent's directories to its next run, updated with the session's stored snapshot state."""
        home = assignment.started.session.home
        state = home if home is not None and home.place == place.state.place else place.state
        state = replace(state, bound=True, preferred=True, warnings=carry_warnings(home))
        assignment.place = replace(place, state=state, lost=None, omitted=(), restored=False, forked=False, warnings=())
        return assignment.place

    def finish(self, assignment: Assignment, settlement: Settlement) -> Settlement:
        """Take a snapshot, and add it and the attempt's warnings to the outcome."""
        place, outcome = assignment.place, settlement.outcome
        if place is None:
            return settlement
        report = replace(outcome.report, file_warnings=place.warnings)
        if outcome.agent == AgentKind.FRESH and any(each.is_loss for each in place.warnings):
            outcome = replace(outcome, agent_reason=outcome.agent_reason or "home_lost")
        if (home := self._save(assignment, place, outcome.session_ref)) is not None:
            warnings = (*place.warnings, *_added_warnings(place, home))
            report = replace(report, snapshot=None if home.unsaved else home.snapshot, file_warnings=warnings)
            changed = home != assignment.started.session.home
            outcome = replace(outcome, home_mode=str(home.mode), home=home if changed else None)
        return replace(settlement, outcome=replace(outcome, report=report))

    def save_interrupted(self, assignment: Assignment) -> None:
        """Save the work of an attempt whose run another worker will continue."""
        place, agent = assignment.place, assignment.agent
        session_ref = None if agent is None else agent.resume_info.session_ref
        if place is None:
            return
        conversations = self._context.store.conversations
        try:
            if self._save_stopped(assignment, session_ref):
                return
            if (home := self._save(assignment, place, session_ref)) is not None:
                conversations.record_files(assignment.fence, home, _added_warnings(place, home))
            if assignment.usage:
                conversations.record_checkpoint(assignment.fence, None, assignment.usage)
        except OahError as error:
            log.warning("run %s: cannot record the interrupted turn's snapshot: %s", assignment.fence.run_id, error)

    def checkpoint(self, assignment: Assignment) -> None:
        """Save the files in the middle of an attempt, so that a later one starts from them. Raises Unavailable."""
        place, agent = assignment.place, assignment.agent
        session_ref = None if agent is None else agent.resume_info.session_ref
        if place is None or self._save_stopped(assignment, session_ref):
            return
        if (home := self._save(assignment, place, session_ref)) is None:
            return
        home = replace(home, warnings=place.state.warnings)  # The last save of the attempt adds its own.
        if self._context.store.conversations.record_files(assignment.fence, home, ()):
            assignment.place = replace(place, state=home)

    def takes_checkpoints(self, assignment: Assignment) -> bool:
        """Return whether the attempt's agent has started, and can continue an interrupted turn."""
        return assignment.launched and self._can_continue(assignment)

    def are_mid_turn(self, assignment: Assignment, place: PreparedHome) -> bool:
        """Return whether the files are as this run's interrupted turn left them. Raises Unavailable."""
        started = assignment.started
        if started.run.attempt == 1 or place.cwd_is_older or not self._can_continue(assignment):
            return False
        if assignment.restored is not None:
            return True
        steps = () if place.restored else self._context.store.runs.list_steps(started.run.id)
        return has_begun_turn(started.run, started.reason, steps)

    def _can_continue(self, assignment: Assignment) -> bool:
        rules = self._context.home_rules(assignment.started.session.lane.profile)
        return rules is not None and bool(rules.transcripts)

    def keep_restored(self, assignment: Assignment) -> None:
        """Mark restored directories as in use once a turn starts, so that a later attempt on this disk keeps them.

        Before that, a later attempt restores them again, which also repeats the repairs that follow a restore.
        """
        session, place = assignment.started.session, assignment.place
        rules = self._context.home_rules(session.lane.profile)
        if place is not None and place.restored and rules is not None:
            self._context.homes.keep_restored(place, session, rules)
            assignment.place = replace(place, restored=False)

    def save_live(self, assignment: Assignment, session_ref: str | None) -> None:
        """Record a checkpoint of the running turn. Its usage counts even if that fails. Raises OahError."""
        if assignment.restored is not None and not assignment.progress.answered:
            # The model has not responded since the restore, so nothing is new. If it responded during a save, the
            # checkpoint would contain that response but record the earlier position.
            return
        try:
            home = self._save_checkpoint(assignment, session_ref, live=True)
        except AgentError:
            self._record_checkpoint(assignment, None)
            raise
        self._record_checkpoint(assignment, home)

    def _save_stopped(self, assignment: Assignment, session_ref: str | None) -> bool:
        """Record a checkpoint while no turn runs. Return False if an ordinary save is needed. Raises Unavailable."""
        if not self.takes_checkpoints(assignment):
            return False
        try:
            home = self._save_checkpoint(assignment, session_ref, live=False)
        except AgentError:
            return False
        if home is not None:
            self._record_checkpoint(assignment, home)
        return home is not None

    def _save_checkpoint(self, assignment: Assignment, session_ref: str | None, *, live: bool) -> SessionHome | None:
        session, place = assignment.started.session, assignment.place
        rules = self._context.home_rules(session.lane.profile)
        if rules is None or place is None:
            return None
        session = replace(session, session_ref=session_ref or session.session_ref)
        position = self._find_position(assignment, place, live=live)
        return self._context.homes.checkpoint(place, session, rules, position, live=live)

    def _find_position(self, assignment: Assignment, place: PreparedHome, *, live: bool) -> TurnPosition:
        """Return a checkpoint's position: its turn, its attempt and the time up to which it is complete.

        After a restore, this stays the restored checkpoint's position until the model has responded to the notice.
        """
        if assignment.restored is not None and not assignment.progress.answered:
            return assignment.restored
        run, clock = assignment.started.run, self._context.clock
        now = clock.now()
        if run.started_at is not None and assignment.begun_at is not None:
            now = run.started_at + timedelta(seconds=clock.boottime() - assignment.begun_at)
        at = now - TRANSCRIPT_LAG if live else now
        return TurnPosition(turn=turn_key(run), attempt=run.attempt, at=at, cwd=place.cwd, place=place.state.place)

    def _record_checkpoint(self, assignment: Assignment, home: SessionHome | None) -> None:
        """Record a checkpoint and the usage so far in SQL.

        The checkpoint becomes the base of the next save only if SQL accepted it, because that save deletes the earlier
        checkpoints.
        """
        session, place = assignment.started.session, assignment.place
        usage = assignment.usage + assignment.progress.usage.sanitized()
        uploads_saved = home is not None and session.has_uploads and session.cwd is None
        recorded = self._context.store.conversations.record_checkpoint(
            assignment.fence, home, usage, uploads_saved=uploads_saved
        )
        if recorded and home is not None and place is not None:
            assignment.place = replace(place, state=home)

    def _save(self, assignment: Assignment, place: PreparedHome, session_ref: str | None) -> SessionHome | None:
        session = assignment.started.session
        rules = self._context.home_rules(session.lane.profile)
        if rules is None or not assignment.launched:
            return None
        return self._context.homes.save(place, replace(session, session_ref=session_ref or session.session_ref), rules)

    def _hold(self, assignment: Assignment, home: SessionHome, problem: str) -> None:
        advice = (
            f"bring back the host or the blobs if you can, then run: oah session resume {assignment.fence.session_id}"
        )
        warnings = (FileWarning(FileWarningCode.HELD, f"{problem}; {advice}"),)
        held = replace(home, bound=True, warnings=carry_warnings(home, warnings))
        self._context.store.conversations.record_files(assignment.fence, held, warnings, pause=True)


def _added_warnings(place: PreparedHome, saved: SessionHome) -> tuple[FileWarning, ...]:
    return tuple(each for each in saved.warnings if each not in place.state.warnings)
