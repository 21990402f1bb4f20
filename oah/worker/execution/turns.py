"""Send one turn to an agent. The kind of turn decides what its request carries."""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import assert_never

from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.messaging.message import AgentMessage
from oah.core.model.runs.question import Question
from oah.core.model.runs.run import Run
from oah.core.model.runs.turn import Continue, Describe, Fix, FollowUp, Message, Prompt, Turn
from oah.core.model.sessions.delegation import find_lead
from oah.core.model.sessions.session import Session
from oah.core.model.storage.checkpoint import TurnProgress
from oah.core.options import AUTOMATIC_REVIEW, RunOptions
from oah.core.parsing.structured_output import extract_json
from oah.core.policy.runs import auto_answer
from oah.core.policy.runs.continuation import turn_key
from oah.errors import InvalidRequest, LeaseError, Unavailable
from oah.ports.agent import Agent, KillEscalation, TurnRequest, TurnResult, TurnStatus
from oah.ports.resources import AttemptMeter
from oah.ports.schemas import ReplyValidator
from oah.ports.store.protocol import RunFence
from oah.runtime.exec_records import ExecRecords
from oah.services.access.run_keys import run_key
from oah.worker.execution.endings import Ended
from oah.worker.execution.local_files import include_local_files
from oah.worker.execution.secrets import mask_result
from oah.worker.execution.turn_control import AgentControl, AttemptControl
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import OrphanedAttempt, SuspendedTurn
from oah.worker.state.warm_agents import CLOSE_GRACE

log = logging.getLogger(__name__)

_PROCESS_FAULTS = ("host_lost", "agent_unkillable")
_MAX_DECLINED = 50

_ONLY_FILES = "(This message has attachments and no text.)"
"""Programs and providers reject an empty prompt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnRunner:
    """Builds and sends the requests of turns."""

    answer_rules: Callable[[Session], auto_answer.AnswerRules]
    records: ExecRecords
    replies: ReplyValidator
    ladder: KillEscalation
    api_url: Callable[[], str | None]
    nats_url: str | None
    is_bystander: Callable[[AttemptMeter, TurnResult], bool]
    """Returns whether the kernel ended a turn because another session took the memory."""

    def build_request(
        self,
        turn: Turn,
        control: AttemptControl,
        *,
        instructions: str,
        rotated_secrets: Mapping[str, str],
        more_may_follow: bool,
        refusal_reasons: list[str],
        delivered: Callable[[AgentMessage, InjectionOutcome], None],
        progressed: Callable[[TurnProgress], None],
    ) -> TurnRequest:
        """Build a turn's request, with the time that the run has left.

        `refusal_reasons` has the user's reasons for refusing tool calls. A driver that passes the last reason to the
        agent itself removes it from that list.
        """
        run = control.assignment.started.run
        options = include_local_files(run.options, run.session_id, self.records)
        is_in_delegation = find_lead(control.assignment.started.session) is not None
        request = partial(
            TurnRequest,
            run_id=run.id,
            attempt=run.attempt,
            input=_ONLY_FILES if "attachments" in options and not turn.text.strip() else turn.text,
            timeout=control.budget.until_timeout(),
            deadline_in=control.budget.until_deadline(),
            idle=run.idle_timeout,
            ladder=self.ladder,
            env=self._build_run_env(control.assignment.fence, control.assignment.started.session),
            instructions=instructions,
            secrets=rotated_secrets,
            goes_on=more_may_follow,
            may_follow_up=bool(refusal_reasons) or "output_schema" in options or is_in_delegation,
            take_refusal_reason=lambda: refusal_reasons.pop() if refusal_reasons else None,
            progressed=progressed,
        )
        match turn:
            case Prompt():
                may_expand = partial(self._may_expand_paths, run)
                command = run.allows_command
                return request(turn=turn_key(run), options=options, command=command, may_expand_paths=may_expand)
            case Continue():
                return request(turn=turn_key(run), options=options, continues=True, approval=turn.approval)
            case Message(message=message):
                one_line = b"\n" not in message.payload.rstrip(b"\n")
                return request(one_line=one_line, goes_on=True, delivered=partial(delivered, message))
            case Fix():
                return request(follows_up=True, options=options)
            case FollowUp():
                options = options.copy()
                options.pop("attachments", None)
                return request(follows_up=True, options=options)
            case Describe():
                return request(follows_up=True, timeout=turn.timeout)
            case _:
                assert_never(turn)

    def run(
        self, turn: Turn, request: TurnRequest, agent: Agent, attempt: AttemptControl, suspended: SuspendedTurn | None
    ) -> TurnResult:
        """Start a turn or resume a suspended one, until it ends or asks a question. Raises LeaseError or Ended."""
        rules = self.answer_rules(attempt.assignment.started.session)
        with attempt.budget:
            try:
                if isinstance(turn, Describe):
                    result = _run_without_questions(agent, request, AgentControl(attempt, rules, shows_output=False))
                elif AUTOMATIC_REVIEW in attempt.assignment.started.session.options:
                    result = _run_declining_questions(agent, request, AgentControl(attempt, rules))
                elif suspended is None:
                    result = agent.run_turn(request, AgentControl(attempt, rules))
                else:
                    result = _resume(suspended, request, AgentControl(attempt, rules))
                result = _apply_output_schema(result, request.options, self.replies)
            except LeaseError:
                raise
            except Exception as error:
                log.exception("run %s", request.run_id)
                result = TurnResult(status=TurnStatus.FAILED, error_code="agent_error", error_message=repr(error))
            if attempt.access.requests is not None:
                result = attempt.access.requests.complete_turn(result, cancelled=attempt.is_interrupted())
        assignment = attempt.assignment
        if assignment.meter is not None and not assignment.is_stopped() and self.is_bystander(assignment.meter, result):
            raise Ended(OrphanedAttempt(assignment.fence, "out_of_memory"))
        return mask_result(result, attempt.access.mask)

    def require_enforced_rules(self, session: Session, profile: ProfileRules) -> None:
        """Raise AgentError `option_unsupported` if the session's program would skip a pattern of its workspace."""
        if profile.unhooked is not None:
            level = session.options.get("permissions")
            profile.unhooked.require_enforcement(session.lane.profile, level, self.answer_rules(session))

    def prepare_question(self, question: Question, session: Session, profile: ProfileRules) -> Question:
        """Return a question as a person gets it: with its `ask` rule, and only with the choices that keep the rules."""
        rules = self.answer_rules(session)
        question = auto_answer.name_rule(question, rules)
        return question if profile.unhooked is None else profile.unhooked.limit_choices(question, rules)

    def find_schema_error(self, result: TurnResult, options: RunOptions) -> str | None:
        """Return why a reply does not satisfy the output schema, if that is the turn's only fault.

        A reply that breaks only a `format` counts too, although its turn has completed.
        """
        if result.status is not TurnStatus.COMPLETED or "output_schema" not in options:
            return result.error_message if result.error_code == "output_invalid" else None
        try:  # The findings are cached, unless masking a secret or storing an excerpt has changed the text.
            reason = self.replies.validate(options["output_schema"], result.output).format_error
        except (InvalidRequest, Unavailable) as error:
            log.warning("cannot check the formats of a valid reply: %s", error)
            return None
        return reason and f"the reply breaks a format of output_schema: {reason}"

    def _may_expand_paths(self, run: Run) -> bool:
        return run.allows_command or self.records.has_typed_prompt(run.session_id, run.input)

    def _build_run_env(self, fence: RunFence, session: Session) -> dict[str, str]:
        """Build the environment variables that let the agent call OAH as this run."""
        env = {"OAH_RUN_ID": fence.run_id, "OAH_ATTEMPT": str(fence.attempt)}
        if AUTOMATIC_REVIEW in session.options:  # With a key, it could give instructions to agents that publish.
            return env
        access = {"OAH_RUN_KEY": run_key(fence), "OAH_API_URL": self.api_url(), "OAH_NATS_URL": self.nats_url}
        return env | {name: value for name, value in access.items() if value is not None}


def join_replies(earlier: TurnResult, latest: TurnResult, options: RunOptions) -> TurnResult:
    """Return `latest`, the result of a turn that fixed the run's work, with the `earlier` reply before its own.

    A reply that follows an output schema or is stored as a blob stays unchanged.
    """
    if not earlier.output or "output_schema" in options or latest.output_blob:
        return latest
    return replace(latest, output=f"{earlier.output}\n\n{latest.output}")


def end_follow_up(turn: FollowUp, earlier: TurnResult, latest: TurnResult, options: RunOptions) -> TurnResult:
    """Return the result after a follow-up. A failed correction keeps the earlier reply, which describes the work.

    If that reply broke only a `format`, it remains a valid result.
    """
    if turn.cause != "output_schema" or latest.status is TurnStatus.COMPLETED:
        return join_replies(earlier, latest, options)
    result = replace(latest, output=earlier.output, output_blob=earlier.output_blob)
    has_failed_safely = latest.status is TurnStatus.FAILED and latest.error_code not in _PROCESS_FAULTS
    if earlier.status is TurnStatus.COMPLETED and has_failed_safely:
        return replace(
            result, status=TurnStatus.COMPLETED, error_code=None, error_message=None, exit_code=earlier.exit_code
        )
    return result


def end_description(work: TurnResult, described: TurnResult) -> tuple[TurnResult, str | None]:
    """Return the run's result after the agent was asked to describe its work, and a warning if it has not."""
    result = replace(
        work,
        keep_warm=work.keep_warm and described.keep_warm,  # Closing the agent stops the run's background commands.
        recording=work.recording or described.recording,
        session_ref=described.session_ref or work.session_ref,
    )
    code = described.error_code
    if described.status is TurnStatus.COMPLETED:
        return result, None
    if described.status is TurnStatus.CANCELLED or code in _PROCESS_FAULTS:
        return replace(result, status=described.status, error_code=code, error_message=described.error_message), None
    reason = "it took too long" if described.status is TurnStatus.TIMED_OUT else described.error_message or code
    return result, f"the agent did not describe its change: {reason}"


def _resume(suspended: SuspendedTurn, request: TurnRequest, control: AgentControl) -> TurnResult:
    """Resume a turn that asked a question. Without an answer, it was answered at the terminal or must end."""
    control.attempt.resume_turn()
    try:
        result = suspended.agent.resume(request, suspended.answer, control)
    except InvalidRequest as error:
        # The dialog or its choices changed after it was answered, so nothing was typed.
        log.warning("run %s: the answer was rejected: %s", request.run_id, error.message)
        return TurnResult(status=TurnStatus.WAITING, question=suspended.question)
    must_end = suspended.answer is None and (control.cancel_requested() or control.overdue() is not None)
    if must_end and result.status is TurnStatus.WAITING:
        return _terminate_waiting_turn(result, control, suspended.agent)
    return result


def _run_declining_questions(agent: Agent, request: TurnRequest, control: AgentControl) -> TurnResult:
    """Run a turn that nobody attends. It fails if a question cannot be declined, or if the agent keeps asking."""
    result = agent.run_turn(request, control)
    declined = 0
    while result.status is TurnStatus.WAITING and result.question is not None and declined < _MAX_DECLINED:
        if (answer := result.question.decline()) is None:
            break
        declined += 1
        result = agent.resume(request, answer, control)
    if result.status is TurnStatus.WAITING:
        result = replace(_abandon_question(agent, request, control, result), error_code="agent_error")
    warning = f"nobody attends an automatic review, so OAH declined {declined} question(s) or approval(s)"
    return replace(result, warnings=(*result.warnings, warning)) if declined else result


def _run_without_questions(agent: Agent, request: TurnRequest, control: AgentControl) -> TurnResult:
    """Run a turn that fails if the agent asks a question, because no user expects to be asked."""
    return _abandon_question(agent, request, control, agent.run_turn(request, control))


def _abandon_question(agent: Agent, request: TurnRequest, control: AgentControl, result: TurnResult) -> TurnResult:
    if result.status is not TurnStatus.WAITING:
        return result
    result = agent.resume(request, None, replace(control, is_abandoned=True))
    if result.status is TurnStatus.WAITING:
        result = _terminate_waiting_turn(result, control, agent)
    return replace(result, status=TurnStatus.FAILED, error_message="it asked for an approval or an answer")


def _terminate_waiting_turn(result: TurnResult, control: AgentControl, agent: Agent) -> TurnResult:
    """Close an agent that is still asking a question after a cancel or timeout."""
    reason = control.overdue()
    result = replace(result, question=None, tree_empty=agent.close(CLOSE_GRACE))
    if reason is None:
        return replace(result, status=TurnStatus.CANCELLED)
    error = reason.error
    return replace(result, status=TurnStatus.TIMED_OUT, error_code=error.code, error_message=error.message)


def _apply_output_schema(result: TurnResult, options: RunOptions, replies: ReplyValidator) -> TurnResult:
    """Reduce a completed turn's reply to its JSON, or fail the turn and keep the reply."""
    if "output_schema" not in options or result.status is not TurnStatus.COMPLETED:
        return result
    try:
        text = extract_json(result.output)
        if (reason := replies.validate(options["output_schema"], text).error) is None:
            return replace(result, output=text)
    except ValueError as error:
        reason = str(error)
    except (InvalidRequest, Unavailable) as error:
        return replace(result, status=TurnStatus.FAILED, error_code=error.code, error_message=error.message)
    message = f"the reply does not satisfy output_schema: {reason}"
    return replace(result, status=TurnStatus.FAILED, error_code="output_invalid", error_message=message)
