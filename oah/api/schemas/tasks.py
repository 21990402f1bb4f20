"""Serialize tasks, and the table and results of a named change."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from typing import cast

from oah.api.schemas.responses import format_timestamp
from oah.api.schemas.results import diff_document, usage_document
from oah.core import documents
from oah.core.model.changes.change import Change, Report
from oah.core.model.changes.task import PullRequestRecord, Task, TaskState
from oah.core.model.forges.labels import read_pull_request_number
from oah.core.model.providers.usage import sum_usage

_MAX_QUESTION_CHARACTERS = 500


def task_document(task: Task) -> documents.Task:
    """Serialize one row."""
    member, work = task.member, task.work
    session = work.session if work else None
    repository = session.repository if session else None
    own_branch = repository.branch_of(session.id) if session and repository else None
    own_name = (repository.name or repository.url) if repository else None
    return {
        "repository": member.key.repository if member else own_name,
        "session_id": session.id if session else None,
        "repair_session_id": task.repair.session.id if task.repair else None,
        "title": (work.session.title or work.first_prompt) if work else None,
        "state": task.state.value,
        "needs_user": task.needs_user,
        "run_id": task.run.id if task.run else None,
        "question": task.question and task.question[:_MAX_QUESTION_CHARACTERS],
        "note": task.note,
        "diff": diff_document(task.diff),
        "diff_session_id": task.captured.session.id if task.captured else None,
        "branch": (session.checkout.branch if session and session.checkout else None) or own_branch,
        "pull_request": _pull_request_document(task.pull_request) if task.pull_request else None,
        "usage": usage_document(task.usage),
    }


def _pull_request_document(record: PullRequestRecord) -> documents.TaskPullRequest:
    fields = {
        "url": record.url,
        "number": read_pull_request_number(record.url),
        "state": record.state,
        "watched": record.is_watched,
        "checks": record.checks and asdict(record.checks),
    }
    return cast("documents.TaskPullRequest", fields)


def change_summary_document(change: Change, repositories: int) -> documents.ChangeSummary:
    """Serialize a change without its options, whose variables may be secrets."""
    assert change.created_at is not None  # A stored change has it.
    return {
        "name": change.name,
        "workspace_id": change.workspace_id,
        "repositories": repositories,
        "created_by": change.created_by,
        "created_at": format_timestamp(change.created_at),
    }


def change_document(change: Change, tasks: Sequence[Task]) -> documents.Change:
    """Serialize a change's table with its totals."""
    states = Counter(each.state for each in tasks)
    diffs = [each.diff for each in tasks if each.diff is not None]
    return {
        **change_summary_document(change, len(tasks)),
        "items": [task_document(each) for each in tasks],
        "totals": {
            "states": {state.value: states[state] for state in TaskState if states[state]},
            "failed_checks": sum(each.has_failed_checks for each in tasks),
            "files": sum(each.files or 0 for each in diffs),
            "insertions": sum(each.insertions or 0 for each in diffs),
            "deletions": sum(each.deletions or 0 for each in diffs),
            "usage": usage_document(sum_usage([each.usage for each in tasks])),
        },
    }


def result_document(
    name: str, reports: Sequence[Report], *, dry_run: bool, warnings: Sequence[str] = ()
) -> documents.ChangeResult:
    """Serialize the result of an action."""
    return {
        "name": name,
        "dry_run": dry_run,
        "items": [
            {
                "repository": each.repository,
                "result": each.result.value,
                "detail": each.detail or None,
                "session_id": each.session_id,
                "run_id": each.run_id,
                "max_cost_usd": each.ceiling.run,
                "max_repair_cost_usd": each.ceiling.repairs,
                "loses_work": each.loses_work,
            }
            for each in reports
        ],
        "retry_after_seconds": min(
            (each.retry_after_seconds for each in reports if each.retry_after_seconds), default=0
        ),
        "warnings": list(warnings),
    }
