"""Response documents for jobs, requeues, dead letters and the audit log."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from oah.core.documents.runs import (
    Run,
)
from oah.core.documents.scalars import RunStatus, Timestamp


class JobSummary(TypedDict):
    """The identity and state of a maintenance job."""

    id: Annotated[str, "ID of the job."]
    kind: Annotated[str, "Kind of job, such as `requeue`."]
    state: Annotated[Literal["queued", "running", "completed", "failed", "cancelled"], "Current state."]
    total: Annotated[int | None, "Number of items, once known."]


class Job(JobSummary):
    """A bulk operation that runs in the background."""

    workspace_id: Annotated[str | None, "Workspace that it is limited to."]
    arguments: Annotated[dict[str, Any], "The request; long ID lists are replaced by their `count`."]
    done: Annotated[int, "Items processed, including runs that were `skipped`."]
    failed: Annotated[int, "Items that could not be processed."]
    attempt: Annotated[int, "Number of starts."]
    result: Annotated[dict[str, Any] | None, "Summary of the finished job."]
    error: Annotated[str | None, "Why the job failed."]
    created_by: Annotated[str, "Actor that created it."]
    created_at: Annotated[Timestamp, "Creation time."]
    started_at: Annotated[Timestamp | None, "Start time."]
    seen_at: Annotated[Timestamp | None, "Time of the latest progress."]
    ended_at: Annotated[Timestamp | None, "End time; null until then."]
    cancel_requested_at: Annotated[Timestamp | None, "When cancellation was requested."]


class JobDetail(Job):
    """A job with its outcome counts."""

    outcomes: Annotated[dict[str, int], "Number of items by outcome."]


class JobItem(TypedDict):
    """The outcome of one item of a job."""

    number: Annotated[int, "Position in processing order."]
    subject: Annotated[str, "ID of the processed object."]
    outcome: Annotated[str, "Result for the item."]
    detail: Annotated[str | None, "Explanation of the result."]


class RequeueEntry(TypedDict):
    """The requeue outcome of one run."""

    id: Annotated[str, "ID of the run."]
    outcome: Annotated[str, "`requeued`, or the reason it was not."]
    session_id: Annotated[str | None, "ID of the session, if the run exists."]
    status: Annotated[RunStatus | None, "Status after the request."]
    position: Annotated[int | None, "New position in the session."]
    attempt: Annotated[int | None, "Number of the run's last attempt."]
    files: NotRequired[Annotated[str, "Description of the files from which the run starts, in a preview of one run."]]
    starts: NotRequired[Annotated[list[str], "The values of `start` that suit the run, in a preview of one run."]]


class RequeueCause(TypedDict):
    """The matches of a filter that have one cause, workspace and lane."""

    cause: Annotated[str, "Error code, or the status of runs without one."]
    workspace: Annotated[str, "Name of the workspace."]
    pool: Annotated[str, "Name of the pool."]
    agent: Annotated[str, "Name of the agent profile."]
    runs: Annotated[int, "Number of runs."]
    closed: NotRequired[Annotated[int, "How many of them cannot be requeued, because their sessions are closed."]]
    answered: NotRequired[
        Annotated[int, "How many of the others need `force`, because their bus requests are answered."]
    ]
    reason: NotRequired[Annotated[str | None, "Reason of the recovery that failed or quarantined them."]]


class RequeueResult(TypedDict):
    """The result of a bulk requeue."""

    dry_run: Annotated[bool, "Whether this is only a preview."]
    job: Annotated[Job | None, "Job to poll, for a filter or a long list."]
    total: NotRequired[Annotated[int, "Number of runs requeued, or matched in a preview."]]
    items: NotRequired[Annotated[list[RequeueEntry], "Outcome for each given ID, or for each run of `sample`."]]
    sample: NotRequired[Annotated[list[Run], "Some matches of a previewed filter."]]
    causes: NotRequired[Annotated[list[RequeueCause], "All matches of a previewed filter, the largest group first."]]
    dry_run_id: NotRequired[Annotated[str, "In a dry run, the ID with which a request confirms it."]]
    unlisted: NotRequired[Annotated[int, "Matches that were left alone, because the confirmed dry run lacks them."]]


class DeadLetter(TypedDict):
    """Work that failed permanently."""

    id: Annotated[str, "ID of the dead letter."]
    workspace_id: Annotated[str | None, "ID of the workspace, if known."]
    kind: Annotated[str, "Kind of work, such as `run` or `message`."]
    state: Annotated[Literal["dead", "redriven"], "Whether it was sent for processing again."]
    subject: Annotated[str, "ID of the failed object."]
    session_id: Annotated[str | None, "The affected session."]
    code: Annotated[str, "Error code."]
    reason: Annotated[str, "Explanation of the failure."]
    attempts: Annotated[int, "Number of attempts made."]
    first_at: Annotated[Timestamp, "Time of the first failure."]
    last_at: Annotated[Timestamp, "Time of the latest failure."]
    redriven_at: Annotated[Timestamp | None, "When it was redriven."]
    redriven_by: Annotated[str | None, "Actor that redrove it."]
    note: Annotated[str | None, "Additional remark."]


class DeadLetterDetail(DeadLetter):
    """A dead letter with its payload."""

    payload: Annotated[dict[str, Any], "Description of the failed work."]
    bytes: Annotated[str | None, "Binary payload as base64."]
    text: Annotated[str | None, "First 64 KiB of the binary payload as text."]


class DeadLetterEntry(TypedDict):
    """The outcome for one dead letter."""

    id: Annotated[str, "ID of the dead letter."]
    kind: Annotated[str | None, "Its kind, if it exists."]
    outcome: Annotated[Literal["redriven", "purged", "refused"], "Result of the request."]
    run_id: Annotated[str | None, "The requeued run."]
    error: Annotated[dict[str, str | None] | None, "`code`, `message` and `hint` of a refusal."]


class DeadLetterResult(TypedDict):
    """The result of a redrive or purge."""

    dry_run: Annotated[bool, "Whether this is only a preview."]
    done: Annotated[int, "Dead letters processed."]
    failed: Annotated[int, "Dead letters refused."]
    items: Annotated[list[DeadLetterEntry], "Outcome for each dead letter."]
    job: Annotated[JobSummary | None, "Job to poll, for a large request."]
    more: Annotated[bool, "Whether further dead letters match."]
    dry_run_id: NotRequired[Annotated[str, "In a dry run, the ID with which a request confirms it."]]
    unlisted: NotRequired[Annotated[int, "Matches that were left alone, because the confirmed dry run lacks them."]]


class AuditRecord(TypedDict):
    """An action recorded in the audit log."""

    id: Annotated[int, "ID of the record."]
    at: Annotated[Timestamp, "Time of the action."]
    actor: Annotated[str, "Key or process that acted."]
    action: Annotated[str, "Name of the action, such as `run.requeued`."]
    subject: Annotated[str, "ID of the affected object."]
    workspace_id: Annotated[str | None, "The affected workspace."]
    data: Annotated[dict[str, Any], "Details of the action."]
