"""Derive a task's state from its sessions, runs and pull request."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from oah.core.model.changes.change import Member
from oah.core.model.changes.task import APPLIED, CheckCounts, PullRequestRecord, RunBrief, Task, TaskState, Work
from oah.core.model.providers.usage import sum_usage
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import SessionState
from oah.core.model.watches.forge import Check

_MAX_NOTE_CHARACTERS = 500
_UNSUCCESSFUL = {
    RunStatus.FAILED: TaskState.FAILED,
    RunStatus.TIMED_OUT: TaskState.FAILED,
    RunStatus.CANCELLED: TaskState.STOPPED,
}


def describe_task(
    work: Work | None, pull_request: PullRequestRecord | None, member: Member | None = None, repair: Work | None = None
) -> Task:
    """Build the row of a session, or of a change's member."""
    works = [each for each in (work, repair) if each is not None]
    open_works = [each for each in works if is_open(each)]
    captures = {each.captured.created_at: each for each in works if each.captured}
    is_proposed = pull_request is not None and pull_request.state == "open"
    task = Task(
        state=TaskState.IDLE,
        member=member,
        work=work,
        repair=repair,
        pull_request=pull_request,
        run=_choose_run(open_works or works),
        captured=captures[max(captures)] if captures else None,
        question=next((each.question for each in works if each.question is not None), None),
        has_unpublished_work=any(has_unpublished_work(each, is_proposed=is_proposed) for each in open_works),
        usage=sum_usage([*(each.session.usage for each in works), *([member.earlier_usage] if member else [])]),
    )
    task = replace(task, state=_find_activity(task) or _find_ending(task) or _find_result(task))
    return replace(task, note=_write_note(task))


def is_open(work: Work | None) -> bool:
    """Return whether the session accepts runs."""
    return work is not None and work.session.state is SessionState.OPEN


def has_unpublished_work(work: Work, *, is_proposed: bool) -> bool:
    """Return whether a session's files differ from its last publication. Undoing a proposed change is work too."""
    captured, published = work.captured, work.published
    if captured is None or captured.diff is None:
        # Retention deletes old runs, and a lost worker captures nothing.
        checkout = work.session.checkout
        return checkout is not None and checkout.published_commit is None
    if published is not None and published.id == captured.id:
        return False
    if captured.diff.files == 0:
        return is_proposed
    digest = published.diff.digest if published and published.diff else None
    return digest is None or digest != captured.diff.digest


def count_checks(checks: Iterable[Check]) -> CheckCounts:
    """Summarize a commit's checks."""
    states = Counter(each.state for each in checks)
    return CheckCounts(states["passed"], states["failed"], states["pending"])


def _choose_run(works: Sequence[Work]) -> RunBrief | None:
    newest = max((each.last for each in works if each.last), key=lambda each: each.created_at, default=None)
    return next((each.active for each in works if each.active), newest)


def _find_activity(task: Task) -> TaskState | None:
    if task.question is not None:
        return TaskState.NEEDS_ANSWER
    if any(each.active for each in task.works):
        return TaskState.WORKING
    return TaskState.QUEUED if any(each.session.queued_count for each in task.works) else None


def _find_ending(task: Task) -> TaskState | None:
    """Return the state of a task to which nothing is added. Outside a change, a session can work on after a merge."""
    member, pull_request = task.member, task.pull_request
    if member is not None and member.session_id is None:
        return TaskState.FAILED
    if pull_request is not None and (member is not None or not task.has_unpublished_work):
        if pull_request.state == "merged":
            return TaskState.MERGED
        if pull_request.state == "closed" and not (member and member.is_withdrawn):
            return TaskState.REJECTED
    if _is_applied(task.work):
        return TaskState.APPLIED
    if is_open(task.work):
        return None
    if task.has_open_pull_request:
        return TaskState.OPEN
    is_complete = member is None and task.diff is None and task.run and task.run.status is RunStatus.COMPLETED
    return TaskState.DONE if is_complete else TaskState.CLOSED


def _find_result(task: Task) -> TaskState:
    if task.run is not None and task.run.status in _UNSUCCESSFUL:
        return _UNSUCCESSFUL[task.run.status]
    if task.has_unpublished_work:
        return TaskState.READY
    if task.has_open_pull_request:
        return TaskState.OPEN
    if task.diff is not None:
        return TaskState.NO_CHANGE if task.diff.files == 0 else TaskState.PUSHED
    return TaskState.IDLE if task.run is None else TaskState.DONE


def _is_applied(work: Work | None) -> bool:
    return work is not None and work.last is not None and work.session.metadata.get(APPLIED) == work.last.id


def _write_note(task: Task) -> str | None:
    member, run = task.member, task.run
    if member is not None and member.refusal is not None:
        note: str | None = f"not started: {member.refusal}"
    elif run is not None and run.error_code and task.state in (TaskState.FAILED, TaskState.QUEUED):
        note = f"{run.error_code}: {run.error_message}" if run.error_message else run.error_code
    elif task.state.is_unfinished:
        note = "continuing its pull request" if run and (run.actor or "").startswith("watch:") else None
    elif task.state in (TaskState.MERGED, TaskState.REJECTED):
        note = "later work is unpublished" if task.has_unpublished_work else None
    elif member is not None and member.is_stopped and task.has_open_pull_request:
        note = "repairs are stopped"
    else:
        note = "; ".join(run.warnings) if run and run.warnings and task.state is not TaskState.CLOSED else None
    return note and " ".join(note.split())[:_MAX_NOTE_CHARACTERS]
