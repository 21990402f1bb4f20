"""Execute one attempt in a slot thread: acquire an agent, send the input and report the result.

Agent errors fail the run, not the slot. A lost PTY host or an expired lease goes to the recovery policy, and a drain
releases the run. A session is handed to another worker only after its process tree is verified empty.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

from oah.core.model.checkpoint import TurnProgress
from oah.core.model.question import Question
from oah.core.model.run import Outcome, Run, RunError, RunStatus
from oah.core.model.timeout import TimeoutReason
from oah.core.policy.continuation import turn_key
from oah.errors import AgentError, InvalidRequest, LeaseError, OahError, Unavailable
from oah.ports.agent import Agent, TurnRequest, TurnResult, TurnStatus
from oah.ports.store.protocol import Settlement
from oah.services.access.run_keys import run_key
from oah.worker.capacity.disk_eviction import must_free_directories
from oah.worker.context import WorkerContext
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.agent_launcher import AgentLauncher
from oah.worker.execution.checkpoints import TurnCheckpoints
from oah.worker.execution.failures import CLOSE_GRACE, FailureHandler
from oah.worker.execution.hooks import HookRunner
from oah.worker.execution.message_delivery import MessageDeliverer, NextAction
from oah.worker.execution.output_schema import apply_output_schema
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.execution.reporter import AttemptReporter
from oah.worker.execution.repository_steps import RepositorySteps, RunStopped
from oah.worker.execution.retries import RetryPlanner
from oah.worker.execution.secrets import mask_result
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.execution.turn_control import WorkerTurnControl
from oah.worker.state.assignments import (
    Assignment,
    ExecutionResult,
    FinishedAttempt,
    OrphanedAttempt,
    ReleasedAttempt,
    SuspendedAttempt,
    SuspendedTurn,
)
from oah.worker.state.lease_table import LeaseEntry, LeaseTable
from oah.worker.state.waiting_runs import time_until_deadline
from oah.worker.state.warm_agents import WarmAgents

log = logging.getLogger(__name__)


class AttemptExecutor:
    """Executes assignments. Called concurrently from slot threads."""

    def __init__(
        self,
        context: WorkerContext,
        table: LeaseTable,
        parked: WarmAgents,
        settler: Settler,
        *,
        cordon: Callable[[str], None],
        draining: Callable[[], bool],
        refresh_deadlines: Callable[[], None],
        hooks: HookRunner,
        messages: MessageDeliverer,
    ) -> None:
        self._context = context
        self._table = table
        self._warm_agents = parked
        self._reporter = AttemptReporter(
            uploads=context.store.uploads,
            directories=context.directories,
            changes=context.changes,
            resources=context.resources,
            read_blob=context.read_blob,
            telemetry=context.telemetry,
        )
        self._files = AttemptFiles(context)
        self._checkpoints = TurnCheckpoints(context, self._files)
        self._repositories = RepositorySteps(context, table, self._build_control, self._files)
        self.providers = ProviderAccess(context, table)
        self._launcher = AgentLauncher(
            context, table, parked, self._reporter, self._files, self._repositories, self.providers
        )
        self._settler = settler
        self._failures = FailureHandler(context, parked, cordon)
        self._draining = draining
        self._retries = RetryPlanner(context.retry_rules, context.ids.random_fraction)
        self._refresh_deadlines = refresh_deadlines
        self._hooks = hooks
        self.messages = messages

    def __call__(self, assignment: Assignment) -> None:
        """Execute an assignment and pass its result to the settler, unless the lease was lost."""
        with self._files.pin(assignment):
            ending = self._execute(assignment)
        if ending is not None:
            self._settler.queue_results(ending)

    def _execute(self, assignment: Assignment) -> ExecutionResult | None:
        started_at = self._context.clock.monotonic()
        ending = (
            self._start_attempt(assignment, started_at)
            if assignment.waited is None
            else self._resume_attempt(assignment, started_at)
        )
        fence = assignment.fence
        if not isinstance(ending, SuspendedAttempt):
            self._checkpoints.stop(assignment)
        if ending is None:
            self._table.drop(fence.session_id, fence.token)
            return None
        if isinstance(ending, FinishedAttempt):
            settlement = self._files.finish(assignment, ending.settlement)
            settlement = self._with_retry(assignment, self._reporter.finish(assignment, settlement))
            ending = FinishedAttempt(settlement, ending.ready_class, ending.seconds, ending.agent, assignment)
        elif not isinstance(ending, SuspendedAttempt) and (assignment.requeue or assignment.replies):
            self._files.save_interrupted(assignment)
        kept = isinstance(ending, SuspendedAttempt) or (
            isinstance(ending, FinishedAttempt) and ending.agent is not None
        )
        if not kept:
            self._table.set_agent(fence.session_id, fence.token, None)
        self._table.set_ending(fence.session_id, fence.token)
        return ending

    def _with_retry(self, assignment: Assignment, settlement: Settlement) -> Settlement:
        if settlement.outcome.status is RunStatus.COMPLETED:
            return settlement
        run, profile = assignment.started.run, assignment.started.session.lane.profile
        return self._retries(settlement, run, profile, left=time_until_deadline(self._context, assignment))

    # --- the attempt ---

    def _start_attempt(self, assignment: Assignment, started_at: float) -> ExecutionResult | None:
        fence = assignment.fence
        entry = self._table.get_by_fence(fence)
        if entry is None:
            return None
        refused = self._preflight(assignment, entry, started_at) or self._complete_empty_wake(assignment, started_at)
        if refused is not None:
            return refused
        opened = self._acquire_agent(assignment, entry, started_at)
        if not isinstance(opened, tuple):
            return opened
        agent, kind = opened
        return self._begin_turns(assignment, entry, agent, kind, started_at)

    def _acquire_agent(
        self, assignment: Assignment, entry: LeaseEntry, started_at: float
    ) -> tuple[Agent, str] | ExecutionResult | None:
        """Return an agent and its kind, or the attempt's result if the launch fails."""
        try:
            return self._launcher(assignment, entry)
        except LeaseError:
            self._failures.count_kill("deadman")
            return OrphanedAttempt(assignment.fence, "deadline_passed")
        except RunStopped as stop:
            result = TurnResult(status=stop.status, error_code=stop.code, error_message=stop.message)
            return self._build_result(assignment, result, None, "", started_at)
        except OahError as error:
            return self._failures.handle_launch_error(assignment, started_at, error)
        except Exception as error:
            log.exception("failed to start the agent of %s", assignment.fence.session_id)
            return self._failures.handle_launch_error(
                assignment, started_at, AgentError(repr(error), code="agent_error")
            )

    def _preflight(self, assignment: Assignment, entry: LeaseEntry, started_at: float) -> ExecutionResult | None:
        """Run the pre-launch checks and hooks. Return a result if the attempt must end here."""
        expired = self._check_start_limits(assignment.started.run)
        if expired is not None:
            return self._failures.handle_late_start(assignment, started_at, expired)
        if not self._is_lease_expired(entry):
            self._hooks.before_run(assignment, stop=lambda: entry.cancel_requested or assignment.is_withdrawn())
        if self._is_lease_expired(entry) or assignment.requeue or self._draining():
            if not self._failures.close_warm_agent(assignment.fence.session_id):
                return self._failures.handle_unkillable(assignment, started_at, "")
            return ReleasedAttempt(assignment.fence, assignment.ready_class)
        return None

    def _complete_empty_wake(self, assignment: Assignment, started_at: float) -> ExecutionResult | None:
        """Complete a wake that needs no agent, keeping any warm agent."""
        session_id = assignment.fence.session_id
        if not self.messages.skip_wake(assignment, warm=session_id in self._warm_agents):
            return None
        try:
            agent = self._warm_agents.take(session_id)
        except AgentError:
            return self._failures.handle_unkillable(assignment, started_at, "")
        settlement = Settlement(assignment.fence, Outcome(RunStatus.COMPLETED, agent=""), keep_owner=agent is not None)
        return FinishedAttempt(settlement, assignment.ready_class, self._failures.elapsed_since(started_at), agent)

    def _begin_turns(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, kind: str, started_at: float
    ) -> ExecutionResult | None:
        if assignment.is_withdrawn():
            return self._abandon_attempt(assignment, agent, kind, started_at)
        try:
            self.messages.begin(assignment, agent, kind)
        except AgentError as error:
            return self._failures.handle_agent_error(assignment, agent, kind, started_at, error)
        except Unavailable as error:
            log.warning("session %s: message delivery postponed: %s", assignment.fence.session_id, error)
            assignment.may_have_messages = False
        self._checkpoints.prepare_notice(assignment, agent, kind)
        return self._run_turns(assignment, entry, agent, kind, started_at)

    def _abandon_attempt(
        self, assignment: Assignment, agent: Agent, kind: str, started_at: float
    ) -> ExecutionResult | None:
        if not agent.close(CLOSE_GRACE):
            return self._failures.handle_unkillable(assignment, started_at, kind)
        return None if assignment.is_lost() else ReleasedAttempt(assignment.fence, assignment.ready_class)

    def _resume_attempt(self, assignment: Assignment, started_at: float) -> ExecutionResult | None:
        """Resume a turn that asked a question. Without an answer, it is resumed only to end it."""
        suspended = assignment.waited
        assert suspended is not None  # only suspended turns are resumed
        entry, agent = self._table.get_by_fence(assignment.fence), suspended.agent
        if entry is None or assignment.is_withdrawn():
            if not agent.close(CLOSE_GRACE):
                return self._failures.handle_unkillable(assignment, started_at, suspended.kind)
            if entry is None or assignment.is_lost():
                return None
            return self._failures.handle_drain(assignment, started_at, suspended.kind, question_open=True)
        assignment.agent = agent
        return self._run_turns(assignment, entry, agent, suspended.kind, started_at)

    def _run_turns(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, kind: str, started_at: float
    ) -> ExecutionResult | None:
        """Deliver pending messages one turn at a time, then the run's input unless it is a wake."""
        # A suspended or interrupted turn continues before any message is delivered.
        if assignment.waited is None and assignment.notice is None:
            self.messages.take_next(assignment)
        while True:
            result = self._next_turn(assignment, entry, agent, kind, started_at)
            if not isinstance(result, TurnResult):
                return result
            try:
                after, result = self._after_turn(assignment, agent, result)
            except LeaseError:
                return self._handle_fenced(assignment, agent, kind, started_at)
            if after is NextAction.END:
                return self._finish_attempt(assignment, result, agent, kind, started_at)
            if after is NextAction.BACK or assignment.is_withdrawn():
                return self._abandon_attempt(assignment, agent, kind, started_at)
            opened = (agent, kind) if agent.warm else self._relaunch_agent(assignment, entry, agent, result, started_at)
            if not isinstance(opened, tuple):
                return opened
            agent, kind = opened
            self.messages.take_next(assignment)

    def _after_turn(self, assignment: Assignment, agent: Agent, result: TurnResult) -> tuple[NextAction, TurnResult]:
        """Record a message's delivery, or check and publish the run's work. Decide how the attempt continues."""
        if result.status is TurnStatus.WAITING:
            return NextAction.END, result
        if assignment.current_message is not None:
            return self.messages.finish_turn(assignment, assignment.current_message, result), result
        if assignment.workflow is None:
            return NextAction.END, result
        final = self._repositories.after_turn(assignment, result)
        if final is None:
            return NextAction.NEXT, result
        recording = agent.finish_attempt() or final.recording
        return NextAction.END, replace(final, recording=recording, keep_warm=final.keep_warm and agent.warm)

    def _handle_fenced(
        self, assignment: Assignment, agent: Agent, kind: str, started_at: float
    ) -> ExecutionResult | None:
        if not agent.close(CLOSE_GRACE):
            return self._failures.handle_unkillable(assignment, started_at, kind)
        self._failures.count_kill("deadman")
        return None if assignment.is_lost() else OrphanedAttempt(assignment.fence, "deadline_passed")

    def _next_turn(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, kind: str, started_at: float
    ) -> TurnResult | ExecutionResult | None:
        """Run the next turn, unless the run has no input for the agent or an earlier attempt has finished it."""
        has_input = assignment.follow_up is not None or not (assignment.is_wake or assignment.only_publishes)
        if assignment.waited is None and assignment.current_message is None:
            finished, assignment.finished_turn = assignment.finished_turn, None
            if not has_input:
                return self.messages.summarize_wake(assignment, agent)
            if finished is not None:
                return replace(finished, keep_warm=agent.warm)
        return self._run_turn(assignment, entry, agent, kind, started_at)

    def _relaunch_agent(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, result: TurnResult, started_at: float
    ) -> tuple[Agent, str] | ExecutionResult | None:
        """Relaunch a single-turn agent, resuming the conversation of the previous turn."""
        started = assignment.started
        ref = result.session_ref or agent.resume_info.session_ref or started.session.session_ref
        assignment.started = replace(started, session=replace(started.session, session_ref=ref))
        if not (result.tree_empty or agent.close(CLOSE_GRACE)):
            return self._failures.handle_unkillable(assignment, started_at, "")
        opened = self._acquire_agent(assignment, entry, started_at)
        if assignment.held_result is None or not isinstance(opened, FinishedAttempt) or opened.settlement.hold:
            return opened
        # The agent was relaunched only to describe its change for publishing. If that launch fails, as it does after a
        # usage limit, the run keeps its result and only the description is missing.
        error = opened.settlement.outcome.error
        message = None if error is None else error.message
        assignment.finished_turn = TurnResult(status=TurnStatus.FAILED, error_message=message, tree_empty=True)
        return agent, str(agent.resume_info.kind)

    def _run_turn(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, kind: str, started_at: float
    ) -> TurnResult | ExecutionResult | None:
        """Run one turn, converting exceptions to results."""
        fence, turn_started_at = assignment.fence, self._context.clock.monotonic()
        try:
            self._checkpoints.start(assignment, agent)
            result = self._call_agent(assignment, entry, agent)
        except LeaseError:
            return self._handle_fenced(assignment, agent, kind, started_at)
        except Exception as error:
            log.exception("run %s", fence.run_id)
            result = TurnResult(status=TurnStatus.FAILED, error_code="agent_error", error_message=repr(error))
        if assignment.requests is not None:
            cancelled = entry.cancel_requested or assignment.is_withdrawn()
            result = assignment.requests.complete_turn(result, cancelled=cancelled)
        result = mask_result(result, assignment.mask)
        assignment.spent += timedelta(seconds=self._failures.elapsed_since(turn_started_at))
        self._count_truncations(result)
        if result.status is not TurnStatus.WAITING:
            self._settler.queue_steps(fence, assignment.steps.end_turn())
            self._checkpoints.stop(assignment)
            self._reporter.add_turn(assignment, result)
        return result

    def _finish_attempt(
        self, assignment: Assignment, result: TurnResult, agent: Agent, kind: str, started_at: float
    ) -> ExecutionResult | None:
        """Finish the attempt, or suspend it if the agent asked a question."""
        fence = assignment.fence
        if not self._table.set_ending(fence.session_id, fence.token):
            agent.close(CLOSE_GRACE)
            return None
        if result.status is TurnStatus.WAITING and not assignment.is_withdrawn():
            assert result.question is not None  # always set when waiting
            return self._suspend_for_question(assignment, agent, kind, result.question)
        keep = result.keep_warm and not self._draining() and not assignment.is_lost() and self._context.rules.parked > 0
        if keep and assignment.place is not None:
            keep = not must_free_directories(self._context, fence.session_id)
        if not keep and not (result.tree_empty or agent.close(CLOSE_GRACE)):
            return self._failures.handle_unkillable(assignment, started_at, kind)
        return self._build_result(assignment, result, agent if keep else None, kind, started_at)

    def _call_agent(self, assignment: Assignment, entry: LeaseEntry, agent: Agent) -> TurnResult:
        request, control = self._build_request(assignment), self._build_control(entry, assignment)
        control.stops_at_limit = True
        suspended, answer = assignment.waited, assignment.answer
        assignment.waited = assignment.answer = None
        if assignment.held_result is not None:
            return _describe(agent, replace(request, timeout=self._repositories.time_to_describe(assignment)), control)
        if suspended is None:
            return apply_output_schema(agent.run_turn(request, control), request.options)
        assignment.steps.restart_timers(self._context.clock.boottime())
        try:
            result = apply_output_schema(agent.resume(request, answer, control), request.options)
        except InvalidRequest as error:
            # The dialog or its choices changed after it was answered, so nothing was typed.
            log.warning("run %s: the answer was rejected: %s", assignment.fence.run_id, error.message)
            return TurnResult(status=TurnStatus.WAITING, question=suspended.question)
        to_end = answer is None and (control.cancel_requested() or control.overdue() is not None)
        return (
            _terminate_waiting_turn(result, control, agent)
            if to_end and result.status is TurnStatus.WAITING
            else result
        )

    def _build_request(self, assignment: Assignment) -> TurnRequest:
        """Build a turn request with the remaining time. Waiting for an answer counts only towards the deadline."""
        run, message = assignment.started.run, assignment.current_message
        own = {} if assignment.workflow is None else {"goes_on": True}  # A failed check adds turns.
        more: dict[str, Any] = own if message is None else self.messages.build_turn_options(assignment, message)
        is_own = message is None and assignment.follow_up is None
        text = assignment.follow_up or assignment.notice or run.input

        def record_progress(progress: TurnProgress) -> None:
            assignment.progress = progress

        return TurnRequest(
            run_id=run.id,
            attempt=run.attempt,
            input=text if message is None else self.messages.format_input(message),
            command=run.allows_command and is_own,
            turn=turn_key(run) if is_own else "",
            continues=is_own and assignment.notice is not None,
            follows_up=message is None and assignment.follow_up is not None,
            approval=assignment.approval if is_own else None,
            progressed=record_progress,
            timeout=None if run.timeout is None else max(run.timeout - assignment.spent, timedelta(0)),
            deadline_in=time_until_deadline(self._context, assignment),
            idle=run.idle_timeout,
            options=run.options if message is None and assignment.held_result is None else {},
            env=self._run_env(assignment),
            secrets=assignment.rotated_secrets,
            ladder=self._context.rules.ladder,
            **more,
        )

    def _suspend_for_question(
        self, assignment: Assignment, agent: Agent, kind: str, question: Question
    ) -> SuspendedAttempt:
        suspended = SuspendedTurn(
            agent, kind, question, self._context.ids.nonce(), since=self._context.clock.monotonic()
        )
        assignment.waited, assignment.agent = suspended, None
        return SuspendedAttempt(assignment, suspended)

    def _count_truncations(self, result: TurnResult) -> None:
        if result.dropped_bytes:
            self._context.telemetry.count("oah_output_truncated_total", what="buffer")
        if result.output_blob is not None:
            self._context.telemetry.count("oah_output_truncated_total", what="result")
        if result.output_cut and result.output_blob is None:
            self._context.telemetry.count("oah_output_truncated_total", what="screen")

    def _build_result(
        self, assignment: Assignment, result: TurnResult, agent: Agent | None, kind: str, started_at: float
    ) -> ExecutionResult | None:
        if assignment.is_lost():
            self._failures.count_kill("lost")
            return None
        if result.error_code == "host_lost":
            self._failures.count_kill("host_lost")
            return OrphanedAttempt(assignment.fence, "host_lost")
        if self._failures.should_release(result.error_code):
            return ReleasedAttempt(assignment.fence, assignment.ready_class)
        if assignment.requeue and result.status in (TurnStatus.FAILED, TurnStatus.WAITING):
            return self._failures.handle_drain(assignment, started_at, kind, question_open=False)
        error = None
        if result.error_code is not None:
            error = RunError(result.error_code, result.error_message or result.error_code)
        outcome = Outcome(
            status=RunStatus(result.status),
            output=result.output,
            result_blob=result.output_blob,
            exit_code=result.exit_code,
            error=error,
            recording_blob=result.recording,
            output_cut=result.output_cut,
            **self._launcher.collect_outcome_fields(assignment, result, kind),
        )
        settlement = Settlement(assignment.fence, outcome, keep_owner=agent is not None)
        return FinishedAttempt(settlement, assignment.ready_class, self._failures.elapsed_since(started_at), agent)

    # --- the agent ---

    def _build_control(self, entry: LeaseEntry, assignment: Assignment) -> WorkerTurnControl:
        limit, boottime = self._context.rules.output_bytes, self._context.clock.boottime
        policy = self._launcher.answer_rules(assignment.started.session)
        return WorkerTurnControl(entry, assignment, self._settler, limit, boottime, self._refresh_deadlines, policy)

    def _run_env(self, assignment: Assignment) -> dict[str, str]:
        """Build the environment variables that let the agent call OAH as this run."""
        fence = assignment.fence
        env = {"OAH_RUN_ID": fence.run_id, "OAH_ATTEMPT": str(fence.attempt), "OAH_RUN_KEY": run_key(fence)}
        urls = {"OAH_API_URL": self._context.api_url(), "OAH_NATS_URL": self._context.nats_url}
        return env | {name: url for name, url in urls.items() if url is not None}

    def _check_start_limits(self, run: Run) -> TimeoutReason | None:
        """Return the limit that had passed when the run started, if any, using database timestamps."""
        if run.started_at is None:
            return None
        if run.deadline_at is not None and run.started_at >= run.deadline_at:
            return TimeoutReason.DEADLINE
        late = run.attempt == 1 and run.start_by is not None and run.started_at >= run.start_by
        return TimeoutReason.START if late else None

    def _is_lease_expired(self, entry: LeaseEntry) -> bool:
        deadline = self._table.deadline(entry.session_id, entry.token)
        return deadline is None or self._context.clock.boottime() >= deadline


def _describe(agent: Agent, request: TurnRequest, control: WorkerTurnControl) -> TurnResult:
    """Run the extra turn in which the agent writes the commit message and the pull request's texts.

    If the agent asks a question, the turn fails. The run's work is done, so no user expects to be asked.
    """
    result = agent.run_turn(request, control)
    if result.status is not TurnStatus.WAITING:
        return result
    result = agent.resume(request, None, replace(control, abandons_turn=True))
    if result.status is TurnStatus.WAITING:
        result = _terminate_waiting_turn(result, control, agent)
    return replace(result, status=TurnStatus.FAILED, error_message="it asked for an approval or an answer")


def _terminate_waiting_turn(result: TurnResult, control: WorkerTurnControl, agent: Agent) -> TurnResult:
    """Close an agent that is still asking a question after a cancel or timeout."""
    reason = control.overdue()
    empty = agent.close(CLOSE_GRACE)
    if reason is None:
        return replace(result, status=TurnStatus.CANCELLED, question=None, tree_empty=empty)
    code, message = reason.error.code, reason.error.message
    return replace(
        result,
        status=TurnStatus.TIMED_OUT,
        question=None,
        tree_empty=empty,
        error_code=code,
        error_message=message,
    )


def close_in_background(agent: Agent | None) -> None:
    """Close an agent immediately from a background thread, without waiting for it."""
    if agent is not None:
        threading.Thread(target=agent.close, args=(timedelta(0),), daemon=True).start()
