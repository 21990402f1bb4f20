"""Types of the events in a session's stream. Comparing `event["type"]` narrows an `AnyEvent` to one of them."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.results import FileWarning, Usage
from oah.core.documents.runs import AskedQuestion, EventHeader, RunError

# `class` and `for` are keywords, so these fields need the functional syntax.
_RunClass = TypedDict("_RunClass", {"class": NotRequired[Annotated[str, "Scheduling class of a new run."]]})
_Successor = TypedDict("_Successor", {"for": Annotated[str, "ID of the run that replaces this one."]})


class _Outcome(TypedDict):
    error: NotRequired[Annotated[RunError, "The `code` and `message` of a failure."]]
    exit_code: NotRequired[Annotated[int, "Exit status, if the agent reports one."]]
    usage: NotRequired[Annotated[Usage, "The attempt's tokens and cost."]]
    file_warnings: NotRequired[Annotated[list[FileWarning], "Warnings about the session's files."]]
    output_cut: NotRequired[Annotated[bool, "Present if the start of the reply scrolled off the screen."]]


class RunQueuedData(_RunClass):
    """Details of a run that enters the queue."""

    position: Annotated[int, "Order within the session."]
    queued_before: NotRequired[Annotated[int, "Number of the session's runs that are ahead of a new one."]]
    wait_reason: NotRequired[Annotated[dict[str, str], "The `code` of the reason for which a new run waits."]]
    stops: NotRequired[Annotated[str, "Active run that a new one interrupts."]]
    kind: NotRequired[Annotated[str, "`prompt` or `wake`, if a message or a wake has created the run."]]
    message_id: NotRequired[Annotated[str, "Message that became this run."]]
    by_hand: NotRequired[Annotated[str, "Actor that requested this wake."]]
    recovered: NotRequired[Annotated[bool, "Present if the run lost its worker."]]
    retried: NotRequired[Annotated[bool, "Present if an attempt failed."]]
    requeued_by: NotRequired[Annotated[str, "Actor of a manual requeue."]]
    previous_status: NotRequired[Annotated[str, "Status before a manual requeue."]]
    job_id: NotRequired[Annotated[str, "Job of a bulk requeue."]]
    reason: NotRequired[Annotated[str, "Why the run was recovered or requeued."]]


class RunQueuedEvent(EventHeader):
    """The event for a run that enters the queue."""

    type: Annotated[Literal["run.queued"], "Event type."]
    data: Annotated[RunQueuedData, "Details."]


class RunStartedData(TypedDict):
    """Details of the start of an attempt."""

    worker_id: Annotated[str, "ID of the worker."]
    reason: Annotated[str, "Why the attempt started, such as `first`, `retried` or `recovered`."]


class RunStartedEvent(EventHeader):
    """The event for the start of an attempt."""

    type: Annotated[Literal["run.started"], "Event type."]
    data: Annotated[RunStartedData, "Details."]


class RunOutputData(TypedDict):
    """Details of live output."""

    text: Annotated[str, "The next piece of text."]
    restarts: NotRequired[Annotated[bool, "Present if a corrected reply follows, which replaces the text so far."]]


class RunOutputEvent(EventHeader):
    """The event for live output."""

    type: Annotated[Literal["run.output"], "Event type."]
    data: Annotated[RunOutputData, "Details."]


class RunWaitingData(TypedDict):
    """Details of the start of a wait."""

    reason: Annotated[str, "Description of the wait."]
    question: NotRequired[Annotated[AskedQuestion, "The agent's question, if it has asked one."]]
    children: NotRequired[Annotated[bool, "Present if the run waits for its child runs."]]


class RunWaitingEvent(EventHeader):
    """The event for the start of a wait."""

    type: Annotated[Literal["run.waiting_tool"], "Event type."]
    data: Annotated[RunWaitingData, "Details."]


class RunResumedData(TypedDict):
    """Details of the end of a wait."""

    by: NotRequired[Annotated[str, "Actor that ended the wait."]]
    question: NotRequired[Annotated[int, "Number of the answered question."]]
    choice: NotRequired[Annotated[str, "Key of the chosen answer. Free text is left out."]]


class RunResumedEvent(EventHeader):
    """The event for the end of a wait."""

    type: Annotated[Literal["run.resumed"], "Event type."]
    data: Annotated[RunResumedData, "Details."]


class RunAnsweredData(TypedDict):
    """Details of an automatic answer."""

    by: Annotated[str, "Always `policy`."]
    rule: Annotated[str, "Name of the rule."]
    how: Annotated[str, "`allowed` or `denied`."]
    choice: Annotated[str, "Key of the chosen answer."]
    question: Annotated[dict[str, str], "The question's `name`, `kind` and `text`."]


class RunAnsweredEvent(EventHeader):
    """The event for an automatic answer."""

    type: Annotated[Literal["run.answered"], "Event type."]
    data: Annotated[RunAnsweredData, "Details."]


class RunRecoveryData(TypedDict):
    """Details of a decision about a run that lost its worker."""

    reason: Annotated[str, "Why the decision was taken."]
    strategy: Annotated[str, "Recovery strategy that applied."]
    attempts: Annotated[int, "Number of times that the run has been lost."]
    max_attempts: Annotated[int, "Limit on recoveries."]
    worker_id: Annotated[str, "ID of the lost worker."]
    by: Annotated[str, "Process that decided."]


class RunRecoveryEvent(EventHeader):
    """The event for a decision about a run that lost its worker."""

    type: Annotated[Literal["run.recovered", "run.quarantined"], "Event type."]
    data: Annotated[RunRecoveryData, "Details."]


class RunReleasedData(TypedDict):
    """Details of a run that returns to the queue without a failure."""

    reason: NotRequired[Annotated[str, "`woken` if the run slept while it waited for an answer."]]
    question: NotRequired[Annotated[int, "Number of a question that was still open."]]
    undelivered_answer_by: NotRequired[Annotated[str, "Author of an answer that the agent did not receive."]]


class RunReleasedEvent(EventHeader):
    """The event for a run that returns to the queue without a failure."""

    type: Annotated[Literal["run.released"], "Event type."]
    data: Annotated[RunReleasedData, "Details."]


class RunMovedData(TypedDict):
    """Details of a run that follows its key."""

    session_id: Annotated[str, "ID of the run's new session."]


class RunMovedEvent(EventHeader):
    """The event for a run that follows its key to another session."""

    type: Annotated[Literal["run.moved"], "Event type."]
    data: Annotated[RunMovedData, "Details."]


class RunEndedData(_Outcome):
    """Details of the end of a run."""

    by: NotRequired[Annotated[str, "Actor that cancelled the run, or process that gave up its recovery."]]
    reason: NotRequired[Annotated[str | None, "Why the run was cancelled, or was not recovered."]]
    strategy: NotRequired[Annotated[str, "Recovery strategy, if the run failed with its worker."]]
    attempts: NotRequired[Annotated[int, "Number of times that the run has been lost, in that case."]]
    max_attempts: NotRequired[Annotated[int, "Limit on recoveries, in that case."]]
    worker_id: NotRequired[Annotated[str, "ID of the lost worker, in that case."]]


class RunEndedEvent(EventHeader):
    """The event for the end of a run."""

    type: Annotated[Literal["run.completed", "run.failed", "run.cancelled", "run.timed_out"], "Event type."]
    data: Annotated[RunEndedData, "Details."]


class RunRetryingData(_Outcome):
    """Details of a failed attempt that will be retried."""

    failed_attempts: Annotated[int, "Failed attempts so far."]
    max_retries: Annotated[int, "Limit on retries."]
    delay_seconds: Annotated[float, "Time until the next attempt."]
    order: Annotated[str, "`strict` if later runs wait for the retry, or `skip_failed`."]


class RunRetryingEvent(EventHeader):
    """The event for a failed attempt that will be retried."""

    type: Annotated[Literal["run.retrying"], "Event type."]
    data: Annotated[RunRetryingData, "Details."]


class RunProgressData(TypedDict):
    """Details of a progress report."""

    text: NotRequired[Annotated[str, "Description of the progress."]]
    percent: NotRequired[Annotated[float, "Percentage completed."]]


class RunProgressEvent(EventHeader):
    """The event for a progress report."""

    type: Annotated[Literal["run.progress"], "Event type."]
    data: Annotated[RunProgressData, "Details."]


class StepStartedData(TypedDict):
    """Details of the start of a step."""

    step: Annotated[int, "Step number within the run."]
    kind: Annotated[str, "`tool`, `model` or `step`."]
    name: Annotated[str, "Name of the step."]
    data: Annotated[dict[str, Any], "Details, such as a tool's `input`."]


class StepStartedEvent(EventHeader):
    """The event for the start of a step."""

    type: Annotated[Literal["run.step_started"], "Event type."]
    data: Annotated[StepStartedData, "Details."]


class StepFinishedData(StepStartedData):
    """Details of the end of a step."""

    outcome: Annotated[str, "How the step ended, such as `completed`, `failed` or `denied`."]


class StepFinishedEvent(EventHeader):
    """The event for the end of a step."""

    type: Annotated[Literal["run.step_finished"], "Event type."]
    data: Annotated[StepFinishedData, "Details."]


class RunSteeredData(TypedDict):
    """Details of text for an active turn."""

    delivery: Annotated[str, "How the text arrived, such as `delivered`, `unverified` or `missed`."]
    by: Annotated[str, "Sender of the text."]
    request_id: Annotated[str, "ID of the request."]
    message_id: NotRequired[Annotated[str, "Message that contained the text."]]


class RunSteeredEvent(EventHeader):
    """The event for text for an active turn."""

    type: Annotated[Literal["run.steered"], "Event type."]
    data: Annotated[RunSteeredData, "Details."]


class RunVoidedData(_Successor):
    """Details of a rollback."""

    by: Annotated[str, "Actor of the rollback."]


class RunVoidedEvent(EventHeader):
    """The event for a rollback."""

    type: Annotated[Literal["run.voided"], "Event type."]
    data: Annotated[RunVoidedData, "Details."]


class RunFilesData(TypedDict):
    """Details of a difference in the session's files."""

    warnings: Annotated[list[FileWarning], "The `code` and `message` of each difference."]


class RunFilesEvent(EventHeader):
    """The event for a difference in the session's files."""

    type: Annotated[Literal["run.files"], "Event type."]
    data: Annotated[RunFilesData, "Details."]


class RunAgentData(TypedDict):
    """Details of the start of an agent."""

    agent: Annotated[str, "How the agent started, such as `resumed` or `fresh`."]
    reason: NotRequired[Annotated[str, "Why it started that way."]]
    session_ref: NotRequired[Annotated[str, "The agent's own conversation ID."]]
    before: NotRequired[Annotated[str, "ID of an earlier conversation that it did not resume."]]
    home: NotRequired[Annotated[dict[str, str], "The `mode` and `host` of the session's home."]]


class RunAgentEvent(EventHeader):
    """The event for the start of an agent."""

    type: Annotated[Literal["run.agent"], "Event type."]
    data: Annotated[RunAgentData, "Details."]


class PullRequestOpenedData(TypedDict):
    """Details of a new pull request."""

    url: Annotated[str, "Address of the pull request."]
    repository: Annotated[str, "Name or address of the repository."]
    number: Annotated[int, "Number of the pull request."]


class PullRequestOpenedEvent(EventHeader):
    """The event for a new pull request."""

    type: Annotated[Literal["pull_request.opened"], "Event type."]
    data: Annotated[PullRequestOpenedData, "Details."]


class TerminalData(TypedDict):
    """Details of a change of the terminal's writer."""

    by: Annotated[str, "Actor that attached or left."]
    before: NotRequired[Annotated[str, "Actor that lost write access."]]


class TerminalEvent(EventHeader):
    """The event for a change of the terminal's writer."""

    type: Annotated[Literal["terminal.attached", "terminal.taken_over", "terminal.detached"], "Event type."]
    data: Annotated[TerminalData, "Details."]


class HookNoticeData(TypedDict):
    """Details of a hook's failure or message."""

    hook: Annotated[str, "Name of the hook."]
    when: Annotated[str, "Its trigger, such as `before_run`."]
    reason: Annotated[str, "Kind of failure, such as `timeout`."]
    message: Annotated[str, "Description of the failure."]
    seconds: Annotated[float, "Duration of the hook."]
    output: Annotated[str, "Output of the hook."]


class HookNoticeEvent(EventHeader):
    """The event for a hook's failure or message."""

    type: Annotated[Literal["hook.notice"], "Event type."]
    data: Annotated[HookNoticeData, "Details."]


class DeadLetterData(TypedDict):
    """Details of a change of a dead letter."""

    dead_letter_id: Annotated[str, "ID of the dead letter."]
    kind: Annotated[str, "Kind of its subject, such as `run` or `message`."]
    code: NotRequired[Annotated[str, "Error code."]]
    attempts: NotRequired[Annotated[int, "Attempts before it was added."]]
    keep: NotRequired[Annotated[int, "Limit that caused an eviction."]]
    by: NotRequired[Annotated[str, "Actor of a redrive or purge."]]


class DeadLetterEvent(EventHeader):
    """The event for a change of a dead letter."""

    type: Annotated[
        Literal["dead_letter.added", "dead_letter.evicted", "dead_letter.redriven", "dead_letter.purged"], "Event type."
    ]
    data: Annotated[DeadLetterData, "Details."]


class MessageData(TypedDict):
    """Details of a change of a message to the agent."""

    message_id: Annotated[str, "ID of the message."]
    seq: Annotated[int | None, "Sequence number; null while the message is delayed."]
    mode: Annotated[str, "Delivery mode."]
    sender: NotRequired[Annotated[dict[str, Any], "Sender of a new message."]]
    priority: NotRequired[Annotated[str, "Priority of a new message."]]
    size: NotRequired[Annotated[int, "Size of a new message in bytes."]]
    delayed: NotRequired[Annotated[bool, "Present if a new message is not yet due."]]
    redriven_by: NotRequired[Annotated[str, "Actor that queued a dead message again."]]
    moved_from: NotRequired[Annotated[str, "Session from which a rewind has moved the message."]]
    outcome: NotRequired[Annotated[str, "Whether the agent's terminal confirmed the delivery."]]
    delivery_id: NotRequired[Annotated[str, "ID of the delivery."]]
    attempts: NotRequired[Annotated[int, "Delivery attempts so far."]]
    redelivered: NotRequired[Annotated[bool, "Present if the agent may have seen the message before."]]
    by: NotRequired[Annotated[str, "Source of the acknowledgement: `turn`, `run` or an actor."]]
    reply: NotRequired[Annotated[str, "The agent's reply."]]
    run_status: NotRequired[Annotated[str, "Status of the run that carried the message."]]
    reason: NotRequired[Annotated[str, "Why the message was not delivered."]]


class AgentMessageEvent(EventHeader):
    """The event for a change of a message to the agent."""

    type: Annotated[
        Literal[
            "message.queued",
            "message.delivered",
            "message.acked",
            "message.returned",
            "message.expired",
            "message.dead",
            "message.overdue",
        ],
        "Event type.",
    ]
    data: Annotated[MessageData, "Details."]


class MessageFailedData(TypedDict):
    """Details of a sent message that was not delivered."""

    message_id: Annotated[str, "ID of the message."]
    to: Annotated[str, "ID of the receiving session."]
    code: Annotated[str, "Error code."]
    reason: Annotated[str, "Description of the failure."]


class MessageFailedEvent(EventHeader):
    """The event for a sent message that was not delivered."""

    type: Annotated[Literal["message.failed"], "Event type."]
    data: Annotated[MessageFailedData, "Details."]


class WakeStoppedData(TypedDict):
    """Details of the end of automatic wakes."""

    failures: Annotated[int, "Consecutive failed wakes."]
    code: Annotated[str | None, "Error code of the last one."]
    run_id: Annotated[str, "ID of the last one."]


class WakeStoppedEvent(EventHeader):
    """The event for the end of automatic wakes."""

    type: Annotated[Literal["wake.stopped"], "Event type."]
    data: Annotated[WakeStoppedData, "Details."]


class WakeResumedData(TypedDict):
    """Details of the return of automatic wakes."""

    by: Annotated[str, "Actor that enabled them."]


class WakeResumedEvent(EventHeader):
    """The event for the return of automatic wakes."""

    type: Annotated[Literal["wake.resumed"], "Event type."]
    data: Annotated[WakeResumedData, "Details."]


class ResetData(TypedDict):
    """A reset has no details."""


class ResetEvent(EventHeader):
    """The event that replaces deleted ones when a stream resumes. `number` is that of the last deleted event."""

    type: Annotated[Literal["reset"], "Event type."]
    data: Annotated[ResetData, "Details."]


AnyEvent = (
    RunQueuedEvent
    | RunStartedEvent
    | RunOutputEvent
    | RunWaitingEvent
    | RunResumedEvent
    | RunAnsweredEvent
    | RunRecoveryEvent
    | RunReleasedEvent
    | RunMovedEvent
    | RunEndedEvent
    | RunRetryingEvent
    | RunProgressEvent
    | StepStartedEvent
    | StepFinishedEvent
    | RunSteeredEvent
    | RunVoidedEvent
    | RunFilesEvent
    | RunAgentEvent
    | PullRequestOpenedEvent
    | TerminalEvent
    | HookNoticeEvent
    | DeadLetterEvent
    | AgentMessageEvent
    | MessageFailedEvent
    | WakeStoppedEvent
    | WakeResumedEvent
    | ResetEvent
)
"""An event of this release. A later server may send further types, which a consumer should skip."""
