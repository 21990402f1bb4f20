"""Decide what an action on a change does in one repository.

Each decision depends only on the task's current state, so a request that is repeated or interrupted does no harm.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from oah.core.model.changes.change import Member, MemberKey, Result, StartRequest, read_change_link
from oah.core.model.changes.task import SessionProgress, Task, TaskState
from oah.core.model.ids import RunId
from oah.core.model.providers.usage import UNKNOWN_USAGE
from oah.core.model.runs.overlap import Overlap
from oah.core.model.runs.run import RunStatus
from oah.core.policy.changes.limits import read_limits
from oah.core.policy.changes.tasks import SCHEDULE_WAITS, is_script
from oah.core.policy.repositories.withheld_work import has_preview, has_unpublished_work, is_open
from oah.features.changes.rules.requests import digest_options, digest_prompt, name_branch

_TEXTS = ("title", "body", "draft")
_LATE = ("check_", "hook_", "publish_", "pull_request_", "repository_")
"""The starts of the error codes that no script causes by ending early."""


@dataclass(frozen=True, slots=True)
class Leave:
    """Do nothing, for the reason in `detail`."""

    result: Result
    detail: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """Give the prompt to a new session, which replaces any earlier one and perhaps `continues` its branch."""

    continues: bool = False
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Amend:
    """Give the prompt to the open session."""

    cancels: bool = False
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Publish:
    """Publish the open session's files without a turn."""

    detail: str = ""


@dataclass(frozen=True, slots=True)
class Requeue:
    """Queue a finished run again."""

    run_id: RunId
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Resume:
    """Allow automatic repairs again."""


def list_dropped(tasks: Sequence[Task], *, named: Collection[str]) -> set[str]:
    """Return the repositories that were closed while the rest of the change goes on. A start must name them."""
    if not any(is_open(each.work) or each.has_open_pull_request for each in tasks):
        return set()
    closed = (each.member for each in tasks if each.state is TaskState.CLOSED)
    return {each.key.repository for each in closed if each is not None and each.is_stopped} - set(named)


def plan_start(task: Task | None, request: StartRequest, *, agent: str) -> Start | Amend | Publish | Leave:
    """Decide how a repository gets a prompt. `agent` is the one that a new session would have."""
    if task is None or task.member is None or task.member.session_id is None or task.state is TaskState.CLOSED:
        return Start()
    if request.round is not None and request.round == task.member.round:
        return Leave(Result.UNCHANGED, describe(task))
    if task.state in (TaskState.MERGED, TaskState.REJECTED):
        return _plan_after_ending(task, request)
    is_repeated = request.round is None and digest_prompt(request) in task.member.prompts[-1:]
    if task.work is None or not is_open(task.work):
        return Leave(Result.UNCHANGED, describe(task)) if is_repeated else Start(continues=True)
    if _starts_afresh(task, task.member, request):
        return Start()
    has_new_limits = _changes_exceeded_limits(task, task.member, request)
    if is_repeated and (not has_new_limits or (is_script(task.work.session) and has_finished_turn(task))):
        # A script that has ended must not run on its own result. Only its check and its push get the new limits.
        return (
            Publish() if has_new_limits and request.run.get("publish") is not None else _plan_repetition(task, request)
        )
    return _plan_amendment(task, task.work, request, agent=agent)


def _plan_after_ending(task: Task, request: StartRequest) -> Start | Leave:
    """A schedule has new work after a merge. Only a person can overrule a rejection."""
    is_overruled = request.round is not None and (request.overlap is None or task.state is TaskState.MERGED)
    return Start(detail=f"after {describe(task)}") if is_overruled else Leave(Result.SKIPPED, describe(task))


def _starts_afresh(task: Task, member: Member, request: StartRequest) -> bool:
    """Return whether new options or a new round replace a session, which has nothing that is worth keeping."""
    if task.has_open_pull_request or (request.round is None and member.options == digest_options(request)):
        return False
    is_only_prompt = member.prompts == (digest_prompt(request),)
    is_empty = not (task.has_unpublished_work or has_pushed(task))
    return task.state is TaskState.NO_CHANGE or (task.state is TaskState.FAILED and (is_empty or is_only_prompt))


def _changes_exceeded_limits(task: Task, member: Member, request: StartRequest) -> bool:
    run = task.run
    has_exceeded = run is not None and (run.status is RunStatus.TIMED_OUT or run.error_code == "usage_limit")
    return has_exceeded and task.state is TaskState.FAILED and read_limits(request.run) != member.limits


def _plan_repetition(task: Task, request: StartRequest) -> Publish | Leave:
    publish = request.run.get("publish")
    if publish is not None and isinstance(plan := plan_publish(task, publish), Publish):
        return plan
    is_outdated = task.member is not None and task.member.options != digest_options(request)
    return Leave(Result.UNCHANGED, describe(task) + ("; its session keeps the earlier options" if is_outdated else ""))


def _plan_amendment(task: Task, work: SessionProgress, request: StartRequest, *, agent: str) -> Start | Amend | Leave:
    is_busy = task.state.is_unfinished
    if is_busy and request.overlap is Overlap.SKIP:
        return Leave(Result.SKIPPED, "the previous run has not ended")
    if (current := work.session.lane.profile) != agent:
        if is_busy or task.has_unpublished_work or task.state is TaskState.UNKNOWN:
            return Leave(Result.REFUSED, f"the agent '{current}' has unpublished work here; publish or close it first")
        return Start(continues=has_pushed(task), detail=f"replaces the agent '{current}'")
    if (refusal := _protect_preview(task, work, request) or _refuse_after_script(task, work, request)) is not None:
        return refusal
    is_outdated = task.member is not None and task.member.options != digest_options(request)
    notes = [f"follows a run that has {describe(task)}"] if task.state in (TaskState.FAILED, TaskState.STOPPED) else []
    if is_outdated:
        notes.append("its session keeps the earlier options")
    return Amend(cancels=is_busy and request.overlap is Overlap.CANCEL_PREVIOUS, detail="; ".join(notes))


def _protect_preview(task: Task, work: SessionProgress, request: StartRequest) -> Leave | None:
    """Submit no run that would publish unseen files. `ChangeGuard` decides for one that has to queue."""
    if request.run.get("publish") is None or task.state.is_unfinished:
        return None
    if request.overlap is not None and has_preview(work, for_schedule=True):
        return Leave(Result.SKIPPED, SCHEDULE_WAITS)
    if task.state is TaskState.UNKNOWN and has_preview(work):
        return Leave(Result.REFUSED, "its files are unknown; start without --pr or --push, and read the diff")
    return None


def _refuse_after_script(task: Task, work: SessionProgress, request: StartRequest) -> Leave | None:
    """Refuse a script if it is not known which files it would start from."""
    if not is_script(work.session) or request.round is not None:
        return None
    if work.active or work.session.queued_count:
        return Leave(Result.REFUSED, "its last script has not ended; wait for that, and start again")
    return _refuse_unrecorded_script(task, work)


def _refuse_unrecorded_script(task: Task, work: SessionProgress) -> Leave | None:
    """Release 0.7.0 did not record a script's starting files, so its half-finished work cannot be undone."""
    last, checkout = work.last, work.session.checkout
    if not is_script(work.session) or (checkout is not None and checkout.approval is not None):
        return None
    is_cut_short = last and last.status is not RunStatus.COMPLETED and not (last.error_code or "").startswith(_LATE)
    if is_cut_short and last and last.diff and task.has_unpublished_work and not has_finished_turn(task):
        remedy = "close it to start over, or start it with --again"
        return Leave(Result.REFUSED, f"its last script has {describe(task)} and left files; {remedy}")
    return None


def renew_member(
    task: Task | None, key: MemberKey, request: StartRequest, definition: Mapping[str, Any], *, continues: bool
) -> Member:
    """Return the member for a new session. Unless that `continues` a pushed branch, it gets the next one."""
    earlier = task.member if task is not None and task.member is not None else Member(key=key)
    member = replace(earlier, options=digest_options(request), earlier_usage=task.usage if task else UNKNOWN_USAGE)
    if continues:
        return member if task and task.has_open_pull_request else replace(member, pull_request_url=None)
    if task is None or not is_open(task.work):  # Closing has stopped the repairs of the earlier work only.
        member = replace(member, is_stopped=False)
    number = earlier.branch_number + (task is not None and has_pushed(task))
    branch = name_branch(request, definition, number)
    return replace(member, branch=branch, branch_number=number, pull_request_url=None, prompts=(), texts={})


def has_pushed(task: Task) -> bool:
    """Return whether the member's branch may exist on the server."""
    if task.member is None or task.member.session_id is None:
        return False
    checkout = task.work.session.checkout if task.work else None
    mark = read_change_link(task.work.session) if task.work else None
    return mark is None or mark.continues or bool(checkout and checkout.pushes)


def plan_publish(task: Task, publish: Mapping[str, Any]) -> Publish | Leave:
    """Decide whether a repository has work to publish. Failed work is left for a person to look at."""
    work, state = task.work, task.state
    if state in (TaskState.OPEN, TaskState.PUSHED) and is_open(work):
        is_missing = state is TaskState.PUSHED and publish.get("pull_request")
        is_edited = state is TaskState.OPEN and any(publish.get(name) is not None for name in _TEXTS)
        return Publish() if is_missing or is_edited else Leave(Result.UNCHANGED, describe(task))
    if state is TaskState.READY and work and has_unpublished_work(work, is_proposed=task.has_open_pull_request):
        is_empty = task.diff is not None and task.diff.files == 0
        return Publish("closes the pull request, because the change is empty" if is_empty else "")
    if state in (TaskState.MERGED, TaskState.REJECTED) and task.has_unpublished_work:
        return Leave(Result.SKIPPED, f"{describe(task)}; to propose its later work, start that with --again")
    return Leave(Result.UNCHANGED if state is TaskState.NO_CHANGE else Result.SKIPPED, describe(task))


def remember_texts(member: Member, publish: Mapping[str, Any]) -> Member:
    """Return the member with the title and description of a request to publish."""
    given = {name: publish[name] for name in ("title", "body") if publish.get(name) is not None}
    return replace(member, texts={**member.texts, **given})


def inherit_texts(task: Task, members: Sequence[Member], publish: Mapping[str, Any]) -> dict[str, str]:
    """Return the earlier texts that a script's publication lacks. An agent or an open pull request has its own.

    They are the repository's own, or else those on which all repositories with the same scripts agree.
    """
    member = task.member
    if member is None or task.work is None or task.has_open_pull_request or not is_script(task.work.session):
        return {}
    inherited = {}
    for name in ("title", "body") if publish.get("pull_request") else ("title",):
        sources = [member] if name in member.texts else members
        texts = {each.texts[name] for each in sources if name in each.texts and each.prompts == member.prompts}
        if publish.get(name) is None and len(texts) == 1:
            inherited[name] = texts.pop()
    return inherited


def plan_requeue(task: Task) -> Requeue | Resume | Leave:
    """Decide how failed or stopped work continues."""
    if task.member is not None and task.member.session_id is None:
        return Leave(Result.SKIPPED, "it never started; start the change again")
    if task.state in (TaskState.FAILED, TaskState.STOPPED) and task.run is not None:
        refusal = _refuse_unrecorded_script(task, task.work) if task.work else None
        return refusal or Requeue(
            task.run.id, f"had {describe(task)}" if task.state is TaskState.FAILED else "was stopped"
        )
    if task.member is not None and task.member.is_stopped and task.has_open_pull_request and is_open(task.work):
        return Resume()
    return Leave(Result.UNCHANGED, describe(task))


def has_finished_turn(task: Task) -> bool:
    """Return whether the task's run ended after its turn, through no fault of that turn."""
    checkout = task.work.session.checkout if task.work else None
    turn = checkout.finished_turn if checkout else None
    return turn is not None and task.run is not None and turn.run_id == task.run.id


def may_have_unrecorded_pull_request(task: Task) -> bool:
    """Return whether the last run has pushed, and then ended without knowing the result of its next request."""
    session = task.work.session if task.work else None
    if session is None or session.checkout is None or task.run is None or task.run.status is RunStatus.COMPLETED:
        return False
    has_token = session.repository is not None and session.repository.token_secret is not None
    return has_token and session.checkout.published_commit is not None and has_finished_turn(task)


def needs_stop(task: Task) -> bool:
    """Return whether a run is unfinished, or a repair could still start."""
    is_armed = task.member is not None and not task.member.is_stopped and is_open(task.work)
    return task.state.is_unfinished or (is_armed and task.has_open_pull_request)


def loses_work(task: Task) -> bool:
    """Return whether closing gives up files that the server does not have."""
    is_empty = task.diff is not None and task.diff.files == 0
    is_uncertain = task.state is TaskState.UNKNOWN or any(each.active for each in task.works)
    return is_uncertain or (task.has_unpublished_work and not is_empty)


def describe_loss(task: Task) -> str:
    """Name the work that closing gives up."""
    diff = task.diff
    if task.state is TaskState.UNKNOWN:
        return "work that may be unpublished"
    if not task.has_unpublished_work or diff is None or not diff.files:
        return "unfinished work"
    return f"unpublished work in a diff of {diff.files} file{'s' if diff.files != 1 else ''}"


def describe(task: Task) -> str:
    """Name a task's state, with its error code or its pull request."""
    state = task.state.replace("_", " ")
    if task.state is TaskState.FAILED and task.run is not None and task.run.error_code:
        return f"{state} with {task.run.error_code}"
    has_link = task.state in (TaskState.OPEN, TaskState.MERGED, TaskState.REJECTED)
    return f"{state} {task.pull_request.url}" if task.pull_request and has_link else state
