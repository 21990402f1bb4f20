"""Deliver a session's messages, one per turn, before the run's own input. Wake runs have only messages.

The slot thread handles one message at a time, so a crash leaves at most one delivery uncertain. If SQL is unavailable,
the run skips the remaining messages. A delivery that could not be recorded is repeated later and marked as a
redelivery.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Any

from oah.core.dialogue.input.message_format import format_agent_message
from oah.core.model.delivery import InjectionOutcome
from oah.core.model.ids import SessionId
from oah.core.model.message import AgentMessage, WakeMode
from oah.core.model.provider_error import ProviderError
from oah.core.model.run import RunKind
from oah.core.policy.wake import UNRECOVERABLE
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.agent import MAX_RESULT_BYTES, Agent, AgentKind, TurnResult, TurnStatus
from oah.ports.store.agent_messages import InjectionReport
from oah.worker.context import WorkerContext
from oah.worker.execution.failures import NOT_STARTED
from oah.worker.state.assignments import Assignment

log = logging.getLogger(__name__)

NO_MESSAGES = "agent_takes_no_messages"
REJECTED_CODES = frozenset({"input_rejected", "input_too_large", "command_refused", "line_too_long"})
"""Error codes for input that the agent will never accept."""
NOT_ATTEMPTED_CODES = frozenset({"composer_not_empty", "agent_blocked"})
"""Error codes for temporary conditions in which nothing was typed."""
WORKER_FAILURE_CODES = frozenset({"host_lost", *NOT_STARTED})
"""Error codes for worker failures, after which the run is recovered or released."""
DELIVERY_FAILURE_CODES = frozenset({"delivery_failed", "delivery_unconfirmed", "agent_lost"})
NO_MODEL_CODES = frozenset(ProviderError) - {ProviderError.CONTEXT_TOO_LONG, ProviderError.OTHER}
"""Error codes for provider failures that have nothing to do with the input."""
MAX_WRITE_ATTEMPTS = 20
"""Attempts to record a delivery result while SQL is unavailable, half a second apart."""


class NextAction(Enum):
    """The action to take after a message's turn."""

    NEXT = "next"
    """Continue with the next message or the run's input."""
    END = "end"
    """End the attempt with this turn's result."""
    BACK = "back"
    """Release the run, because the agent is gone and the run's input was not sent."""


def _lacks_model(assignment: Assignment, code: str | None) -> bool:
    """Return whether a turn failed because the provider or a usage limit refuses the agent's model requests."""
    return code in NO_MODEL_CODES or (assignment.requests is not None and assignment.requests.is_stopped)


class MessageDeliverer:
    """Delivers messages from slot threads. `on_events` is called after events are committed."""

    def __init__(self, context: WorkerContext, *, on_events: Callable[[Sequence[tuple[SessionId, int]]], None]) -> None:
        self._context = context
        self.on_events = on_events

    # --- before an agent is opened ---

    def skip_wake(self, assignment: Assignment, *, warm: bool) -> bool:
        """End a wake that needs no agent, and return whether it did.

        This applies if there are no deliverable messages, or a lazy session no longer has a warm agent.
        """
        session, run = assignment.started.session, assignment.started.run
        if run.kind is not RunKind.WAKE:
            return False
        lazy = session.wake is WakeMode.LAZY and not warm and not run.metadata.get("by_hand")
        accepts_messages = self._context.takes_messages(session.lane.profile)
        if session.unsettled and not lazy and accepts_messages:
            return False
        try:
            if session.unsettled and not accepts_messages:
                self._notify_event(
                    assignment,
                    self._context.store.agent_messages.dead_letter_pending_messages(assignment.fence, code=NO_MESSAGES),
                )
            self._context.store.agent_messages.end_wake(assignment.fence)
        except Unavailable as error:
            log.warning("session %s: the wake run delivered no messages: %s", session.id, error)
        return True

    # --- with an agent ---

    def begin(self, assignment: Assignment, agent: Agent, kind: str) -> None:
        """Check that this agent can receive the pending messages, and dead-letter them if not.

        Raises `AgentError` if that leaves a wake with nothing to deliver.
        """
        session, run = assignment.started.session, assignment.started.run
        assignment.may_have_messages = run.kind is RunKind.WAKE or session.unsettled > 0
        if not assignment.may_have_messages:
            return
        accepts_messages = self._context.takes_messages(session.lane.profile)
        if accepts_messages and (kind != AgentKind.FRESH or agent.resume_info.reason == "first"):
            return
        code = UNRECOVERABLE if accepts_messages else NO_MESSAGES
        number = self._context.store.agent_messages.dead_letter_pending_messages(
            assignment.fence, code=code, after_turns=accepts_messages
        )
        self._notify_event(assignment, number)
        if number and run.kind is RunKind.WAKE:
            raise AgentError(f"the session's messages cannot be delivered: {code}", code=code)
        assignment.may_have_messages = accepts_messages and not number

    def take_next(self, assignment: Assignment) -> bool:
        """Load the next message into `assignment.current_message`. Return False if none is available."""
        assignment.current_message, assignment.typed = None, False
        if not assignment.may_have_messages:
            return False
        try:
            taken = self._context.store.agent_messages.take_messages(
                assignment.fence, limit=1, most_attempts=self._context.message_attempts
            )
        except Unavailable as error:
            log.warning("session %s: message delivery postponed: %s", assignment.fence.session_id, error)
            assignment.may_have_messages = False
            return False
        self._notify_event(assignment, taken.number)
        if not taken.messages:
            assignment.may_have_messages = False
            return False
        assignment.current_message = taken.messages[0]
        return True

    def format_input(self, message: AgentMessage) -> str:
        """Format a message as agent input."""
        return format_agent_message(
            message.message_id,
            message.sender,
            message.payload.decode("utf-8", "replace"),
            redelivered=message.redelivered,
        )

    def build_turn_options(self, assignment: Assignment, message: AgentMessage) -> dict[str, Any]:
        """Return the extra turn request fields for a message, including a non-blocking delivery callback."""

        def record_outcome(outcome: InjectionOutcome) -> None:
            assignment.typed = True
            delivery = InjectionReport(
                message_id=message.message_id, delivery_id=message.delivery_id, outcome=outcome.value
            )
            threading.Thread(
                target=self._record_delivery, args=(assignment, delivery, 1), name="mail", daemon=True
            ).start()

        one_line = b"\n" not in message.payload.rstrip(b"\n")
        return {"one_line": one_line, "goes_on": True, "delivered": record_outcome}

    def finish_turn(self, assignment: Assignment, message: AgentMessage, result: TurnResult) -> NextAction:
        """Record the result of a message's turn and decide how the attempt continues."""
        code, status = result.error_code, result.status
        stopped = status is TurnStatus.FAILED and _lacks_model(assignment, code)
        turn_finished = status is TurnStatus.COMPLETED or (
            status is TurnStatus.FAILED and result.keep_warm and not stopped
        )
        cancelled = status is TurnStatus.CANCELLED
        refused = code if code in REJECTED_CODES else None
        untried = not assignment.typed and ((code in NOT_ATTEMPTED_CODES and result.keep_warm) or cancelled)
        failed = code in DELIVERY_FAILURE_CODES or refused is not None or untried
        # Typed text may have reached the agent, so record it as unverified unless it was explicitly rejected.
        outcome = result.delivery or (InjectionOutcome.CONFIRMED if turn_finished else InjectionOutcome.UNVERIFIED)
        if failed:
            outcome = InjectionOutcome.UNVERIFIED if assignment.typed and refused is None else InjectionOutcome.FAILED
        ended = (turn_finished or cancelled) and not failed
        delivery = InjectionReport(
            message_id=message.message_id,
            delivery_id=message.delivery_id,
            outcome=outcome.value,
            turn_over=ended,
            reply=result.output if ended else None,
            refused=refused,
            untried=untried,
        )
        self._record_delivery(assignment, delivery, MAX_WRITE_ATTEMPTS)
        self._context.telemetry.count("oah_messages_delivered_total", outcome=outcome.value)
        if ended and result.output:
            assignment.replies.append(result.output)
        assignment.current_message = None
        if untried and assignment.is_wake:
            self._abandon_wake(assignment)
        if stopped:  # The agent can answer neither the next message nor the run's input.
            return NextAction.END
        return self._choose_next_action(
            assignment, result, goes_on=turn_finished and (refused is not None or not failed), untried=untried
        )

    def _choose_next_action(
        self, assignment: Assignment, result: TurnResult, *, goes_on: bool, untried: bool
    ) -> NextAction:
        if goes_on:
            return NextAction.NEXT
        ends = (
            result.status in (TurnStatus.CANCELLED, TurnStatus.TIMED_OUT) or result.error_code in WORKER_FAILURE_CODES
        )
        if assignment.is_wake or ends:
            return NextAction.END
        if untried or result.keep_warm:  # the run's own turn detects a blocked input itself
            assignment.may_have_messages = False
            return NextAction.NEXT
        return NextAction.BACK

    def summarize_wake(self, assignment: Assignment, agent: Agent) -> TurnResult:
        """Build a completed wake's result from the agent's replies, in order."""
        text = "\n\n".join(assignment.replies)
        cut = text.encode()[:MAX_RESULT_BYTES].decode("utf-8", "ignore")
        warm = agent.warm
        return TurnResult(
            status=TurnStatus.COMPLETED, output=cut, keep_warm=warm, recording=agent.finish_attempt(), tree_empty=False
        )

    def _abandon_wake(self, assignment: Assignment) -> None:
        """End a wake after a temporary failure. The remaining messages trigger another wake."""
        try:
            self._context.store.agent_messages.end_wake(assignment.fence)
        except OahError as error:
            log.warning("session %s: %s", assignment.fence.session_id, error)

    def _record_delivery(self, assignment: Assignment, done: InjectionReport, tries: int) -> None:
        for left in reversed(range(tries)):
            try:
                settled = self._context.store.agent_messages.record_injections(assignment.fence, [done])
            except Unavailable as error:
                if not left or assignment.is_lost():
                    log.warning("message %s: cannot record its delivery outcome: %s", done.message_id, error)
                    return
                threading.Event().wait(0.5)
                continue
            except OahError:
                log.exception("message %s", done.message_id)
                return
            self._notify_event(assignment, settled.number)
            return

    def _notify_event(self, assignment: Assignment, number: int) -> None:
        if number:
            self.on_events([(assignment.fence.session_id, number)])
