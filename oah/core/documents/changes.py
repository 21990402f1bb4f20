"""Response documents for named changes and for the table of tasks."""

from typing import Annotated, Literal, TypedDict

from oah.core.documents.results import DiffSummary, Usage
from oah.core.documents.scalars import Timestamp

TaskState = Literal[
    "needs_answer",
    "failed",
    "ready",
    "working",
    "queued",
    "stopped",
    "pushed",
    "open",
    "merged",
    "rejected",
    "applied",
    "no_change",
    "done",
    "idle",
    "unknown",
    "closed",
]
ChangeOutcome = Literal[
    "started", "amended", "publishing", "requeued", "stopped", "closed", "unchanged", "skipped", "refused", "deferred"
]


class CheckCounts(TypedDict):
    """The CI results of a pull request's head commit."""

    passed: Annotated[int, "Checks that have passed."]
    failed: Annotated[int, "Checks that have failed."]
    pending: Annotated[int, "Checks that have not ended."]


class TaskPullRequest(TypedDict):
    """A pull request as OAH has last read it."""

    url: Annotated[str, "Its page on the forge."]
    number: Annotated[int | None, "Its number."]
    state: Annotated[Literal["open", "merged", "closed"], "Its last known state."]
    watched: Annotated[bool, "Whether a watch keeps the state and the checks current."]
    checks: Annotated[CheckCounts | None, "Null if they have not been read since the last run."]


class Task(TypedDict):
    """Where the work of a session, or of a change in one repository, stands."""

    repository: Annotated[str | None, "Name of the stored repository, or else its URL."]
    session_id: Annotated[str | None, "The session; null if none has started, or if retention has deleted it."]
    repair_session_id: Annotated[str | None, "The session in which a watch's agent continues a script's work."]
    title: Annotated[str | None, "The session's title, or else the start of its first prompt."]
    state: Annotated[TaskState, "`ready` means that a diff is neither published nor applied."]
    needs_user: Annotated[bool, "Whether it has a question, a failure, a failed CI check or a diff to review."]
    run_id: Annotated[str | None, "The active run, or else the newest one."]
    question: Annotated[str | None, "The text of the open question."]
    note: Annotated[str | None, "The error, a warning, or another fact that the state does not convey."]
    diff: Annotated[DiffSummary | None, "The size of the whole change."]
    diff_session_id: Annotated[str | None, "The session whose diff that is."]
    branch: Annotated[str | None, "The branch that OAH pushes."]
    pull_request: Annotated[TaskPullRequest | None, "The latest pull request."]
    usage: Annotated[Usage, "Usage of all its sessions, including repairs."]


class ChangeSummary(TypedDict):
    """A named change."""

    name: Annotated[str, "Name, unique within the workspace."]
    workspace_id: Annotated[str, "ID of the workspace."]
    repositories: Annotated[int, "Number of repositories."]
    created_by: Annotated[str, "Actor that first started it."]
    created_at: Annotated[Timestamp, "Time of the first start."]


class ChangeTotals(TypedDict):
    """The sums of a change's table."""

    states: Annotated[dict[str, int], "Number of repositories in each state that occurs."]
    failed_checks: Annotated[int, "Open pull requests with a failed check."]
    files: Annotated[int, "Changed files."]
    insertions: Annotated[int, "Added lines."]
    deletions: Annotated[int, "Removed lines."]
    usage: Annotated[Usage, "Usage of all repositories."]


class Change(ChangeSummary):
    """A named change with its table."""

    items: Annotated[list[Task], "One row for each repository, by name."]
    totals: Annotated[ChangeTotals, "Sums of the rows."]


class ChangeResultItem(TypedDict):
    """What an action did in one repository, or would do in a dry run."""

    repository: Annotated[str, "Name of the repository."]
    result: Annotated[ChangeOutcome, "Repeat the request for the repositories that are `deferred`."]
    detail: Annotated[str | None, "The reason, or the pull request."]
    session_id: Annotated[str | None, "The repository's session."]
    run_id: Annotated[str | None, "The run that the action has queued."]
    max_cost_usd: Annotated[float | None, "The most that this run costs; null if it has no limit."]
    max_repair_cost_usd: Annotated[float | None, "The same for the automatic repairs that can follow it."]
    loses_work: Annotated[bool, "Whether closing gives up unpublished work."]


class ChangeResult(TypedDict):
    """The result of an action on a change."""

    name: Annotated[str, "Name of the change."]
    dry_run: Annotated[bool, "Whether nothing was done."]
    items: Annotated[list[ChangeResultItem], "One result for each selected repository."]
    retry_after_seconds: Annotated[float, "Time to wait before repeating the request for deferred repositories."]
    warnings: Annotated[list[str], "Facts that the caller should know."]
