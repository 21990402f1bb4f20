"""Build the delegation tools' replies and the notices that OAH sends to a lead or a child."""

import shlex
from collections.abc import Sequence

from oah.core.model.runs.error_owners import Owner, get_fault
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run, RunKind, RunStatus, StopReason
from oah.core.model.sessions.delegation import Child, ChildState, Delivery, GitActivity, Merge, Postponed, SharedFiles
from oah.core.policy.delegation.waits import Deadlock
from oah.core.policy.monitoring.wait_reasons import WaitReason
from oah.errors import InvalidRequest

NO_WORK = "No child is working, and no message is pending."
TIME_IS_UP = "No news in that time, and a child is still at work. Use list, wait again, or stop it."
_MAX_REPLY_CHARACTERS = 20_000
_MAX_PATCH_BYTES = 10_000
_MAX_PATHS = 50
_RESTORED = "a git command of the child took the lead's work out of these files, and that removal is withheld"
_REMOVED = "the child's change removes the lead's uncommitted work from these files"
UNCHECKED = "cannot check whether the child's git commands have removed the lead's work"
_STATES = {ChildState.ASKING: "waiting for a person's answer", ChildState.WAITING: "waiting for a message"}


def is_worth_reporting(run: Run, reader: str | None) -> bool:
    """Return whether a child's ended run should be reported to the lead's run `reader`.

    A run that only delivered messages is not reported if it completed on its first attempt without a reply or an edit.
    Neither is a task that was stopped together with an earlier run of the lead.
    """
    has_work = run.result or run.attempt > 1 or (run.report.diff and run.report.diff.files)
    is_empty_wake = run.kind is RunKind.WAKE and run.status is RunStatus.COMPLETED and not has_work
    return not (is_empty_wake or (run.stop_reason is StopReason.PARENT and run.parent_run_id != reader))


def describe_result(name: str, run: Run) -> str:
    """Describe the end of a child's run."""
    lines = [f"{name} has finished."]
    if run.status is not RunStatus.COMPLETED:
        reason = f": {run.error.code}: {run.error.message}" if run.error else ""
        lines = [f"{name} did not finish ({run.status}{reason}). {_advise(run)}"]
    if run.report.session_diff is not None:
        change = run.report.session_diff.for_lead
        advice = " Use apply to get it." if change.files else ""
        lines.append(f"Its unapplied work: {_describe_change(change)}.{advice}")
    lines += (f"Warning: {each}" for each in (*run.report.warnings, *(w.message for w in run.report.file_warnings)))
    if reply := run.result:
        lines += ["Its reply:", _shorten_reply(name, reply)]
    return "\n".join(lines)


def _shorten_reply(name: str, reply: str) -> str:
    """Keep both ends of a long reply, because a report often closes with its verdict."""
    if len(reply) <= _MAX_REPLY_CHARACTERS:
        return reply
    half = _MAX_REPLY_CHARACTERS // 2
    notice = f'[The middle was cut. Read the whole reply with wait(name="{name}", page="1").]'
    return f"{reply[:half]}\n{notice}\n{reply[-half:]}"


def select_page(reply: str, page: str) -> str:
    """Return one page of a whole reply. Raises InvalidRequest."""
    starts = range(0, max(len(reply), 1), _MAX_REPLY_CHARACTERS)
    start = {str(number): each for number, each in enumerate(starts, start=1)}.get(page)
    if start is None:
        raise InvalidRequest(f"'page' must be a number from 1 to {len(starts)}")
    return f"[Page {page} of {len(starts)}]\n{reply[start : start + _MAX_REPLY_CHARACTERS]}"


def describe_no_work(finished: Sequence[str]) -> str:
    """Write the reply to `wait` for an API key's client that has nothing to wait for.

    It names the `finished` children, because an interrupted call or another window may have taken their results.
    """
    if not finished:
        return NO_WORK
    return f"{NO_WORK} To read a result again, use wait with one of these names: {_list_paths(finished)}"


def describe_patch(child: Child, patch: bytes) -> str:
    """Write the reply that tells an API key's client how to apply a child's change.

    It recommends a command, because a model would have to retype a patch, and programs cut long tool results.
    """
    if not patch:
        return f"{child.name} has changed no files."
    advice = f"Nothing is applied yet. In your checkout, run: oah session apply {child.session.id}"
    text = patch.decode(errors="replace")
    if len(patch) > _MAX_PATCH_BYTES or text.encode() != patch:
        return f"{advice}\nThe patch is not shown, because it is long or is not UTF-8."
    return f"{advice}\nOr give this whole text to `git apply`.\n\n{text}"


def describe_unapplied(child: Child) -> str:
    """Tell a user how to get the work that a lead has not applied."""
    option = "--unapplied " if child.whole_change and child.whole_change.unapplied else ""
    return f"the change of {child.name} was not applied; get it with: oah session apply {option}{child.session.id}"


def _advise(run: Run) -> str:
    """Tell a lead whether another task for the same child can succeed."""
    if run.error and run.error.code == "delegation_files":
        return "Its directory could not be prepared. Unless you can remove that cause, do the task yourself."
    fault = get_fault(run.error.code) if run.error else None
    if fault is None or fault.owner in (Owner.TASK, Owner.WORKER):
        return "To let it continue, delegate to it again."
    if fault.is_transient:
        return "An outside service failed, not the task. Delegate to it again later."
    if fault.owner is Owner.CALLER:
        return "The same request would fail again. Correct it, or tell the user if a setting has to change."
    if fault.is_credential:
        return "An outside service refuses the account, so delegating again would fail too. Tell the user."
    return "An outside service failed. Delegate to it once more, and tell the user if it fails in the same way."


def describe_deadlock(deadlock: Deadlock) -> str:
    """Tell a lead how to end a deadlock."""
    names = ", ".join(deadlock.names)
    return f"Nobody is working, and these children wait for a message: {names}. Use send to answer or dismiss them."


def describe_hold(name: str, reason: WaitReason) -> str:
    """Tell a lead why a child does not start."""
    advice = "Your run stays open until it has worked. To continue without it, use stop."
    return f"{name} cannot start ({reason.code}): {reason.message}. {advice}"


def describe_child(child: Child, *, sees_files: bool, reason: WaitReason | None = None) -> str:
    """Describe a child's state, change and token usage in one line.

    `sees_files` means that OAH can read the lead's files. Only then does the line say whether the change is applied.
    """
    state = _STATES.get(child.state, child.state.value)
    if child.run is not None and (child.state is ChildState.IDLE or child.run.status is RunStatus.QUEUED):
        state = child.run.status.value + (f" ({reason.message})" if reason else "")
    parts = [f"{child.name} ({child.session.lane.profile}): {state}"]
    if child.change is not None:
        parts.append(_describe_change(child.change))
    if sees_files and child.has_unapplied_change:
        parts.append("latest change not applied" if child.applied else "not applied")
    elif sees_files and child.applied:
        parts.append("applied")
    usage = child.session.usage
    if usage.total_tokens:
        parts.append(f"{usage.total_tokens:,} tokens" + (f", ${usage.cost_usd:.4f}" if usage.cost_usd else ""))
    return "; ".join(parts)


def describe_merge(name: str, merge: Merge) -> str:
    """Describe the outcome of `apply`."""
    lines = [f"The change of {name} was already applied, and nothing was changed now."] if merge["is_repeat"] else []
    deleted = merge.get("deleted", ())
    listed = {
        "Merged into your files, without a commit": [each for each in merge["merged"] if each not in deleted],
        "New among these": merge.get("added"),
        "Deleted from your files": deleted,
        "A filter keeps some content out of git, so only these copies of the replaced files have it": (
            merge.get("filtered")
        ),
    }
    lines += (f"{text}: {_list_paths(paths)}" for text, paths in listed.items() if paths)
    if merge["conflicts"]:
        lines.append(f"Conflicts to resolve: {_list_paths(merge['conflicts'])}")
        lines.append(
            "Look for conflict markers. If a file has none, it is binary and stays yours, or one side deleted it."
        )
    if merge["withheld"]:
        paths = _list_paths(merge["withheld"])
        lines.append(
            "Withheld, as submodules, as encrypted files, as files outside your directory or sparse checkout, or as "
            f"files that you may not change without the user's consent (from the repository's top): {paths}"
        )
    if restored := merge.get("restored"):
        advice = 'To keep earlier work out, use apply with only_new="yes" before you edit any file.'
        lines.append(f"{advice} This brought back work that your files no longer had, in: {_list_paths(restored)}")
    lines += _describe_reworked(merge.get("reworked", ()))
    lines += (f"Warning: {each}" for each in merge.get("notes", ()))
    return "\n".join(lines) or f"Your files already have the change of {name}."


def describe_next_task(name: str, files: SharedFiles | None) -> str:
    """Describe the outcome of `delegate` for an existing child."""
    place = "your current files plus its unapplied work" if files else "its own files"
    started = f"{name} has the task, and continues its conversation on {place}. Use wait for its result."
    if not files:
        return started
    lines = [started, *_describe_reworked(files.get("reworked", {}).get(name, ()))]
    if reverted := files.get("reverted", {}).get(name):
        advice = "It keeps that work, and apply brings it back. If you do not want it, tell it to remove it."
        lines.append(f"Your files no longer have its change of: {_list_paths(reverted)}. {advice}")
    return "\n".join(lines)


def _describe_reworked(paths: Sequence[str]) -> list[str]:
    sentence = (
        "You have changed or removed some of its applied lines. Unless you use apply with "
        'from_base="yes", those stay as you have them in'
    )
    return [f"{sentence}: {_list_paths(paths)}"] if paths else []


def list_gaps(
    name: str, files: SharedFiles, delivery: Delivery, *, missing: Sequence[str], environments: Sequence[str]
) -> list[str]:
    """Describe how a child's directory differs from its lead's. Both agents get these sentences.

    Args:
        missing: The ignored paths that could not be copied.
        environments: The Python environments that both agents use.
    """
    gaps = {
        "the child's unapplied work conflicted with the lead's newer files, so it got markers to resolve in": (
            delivery.marked
        ),
        f"after a conflict, the child has the lead's version of these files, and any of its own as FILE.{name}": (
            delivery.replaced
        ),
        "the child lacks these ignored files of the lead": [*missing, *files.get("skipped", ())],
        "the child's submodules are empty or at another commit": delivery.submodules,
        "the child lacks the lead's uncommitted work in these submodules": files.get("changed_submodules", ()),
        "the child has files such as these as git stores them, because it lacks their filter; "
        "its edits of encrypted ones are withheld": files.get("filtered", ()),
        "the child must install nothing in the user's Python environment, which may import the lead's code": (
            environments
        ),
    }
    listed = [f"{text}: {_list_paths(paths)}" for text, paths in gaps.items() if paths]
    if files.get("is_partial"):
        listed.append("the lead has a partial clone, so the child cannot read older versions of files that it lacks")
    if delivery.has_pointers:
        listed.append("some of the child's Git LFS files are only pointers")
    return listed


def describe_postponed(delivery: Postponed) -> str:
    """Say why a child has kept its files. Both agents get this sentence."""
    return (
        f"the child has not received the lead's current files, because its git {delivery.operation} is unfinished; "
        "once it has finished or aborted that, its next task brings them"
    )


def brief_child(
    name: str, files: SharedFiles, delivery: Delivery, gaps: Sequence[str], *, cwd: str, start: str | None = None
) -> str:
    """Tell a child what its directory has at the start of a task. Its agent starts in the subdirectory `start`."""
    lines = ["Your directory now has the lead's current commit and files, plus your own unapplied work, uncommitted."]
    if delivery.is_first:
        source = files.get("source")
        place = f"replaces the lead's {source}. Do not use that path" if source else "is your own clone"
        lines = [
            f"Your directory {cwd} {place}. HEAD is the lead's commit, and `git status` shows its uncommitted work.",
            "The lead gets no file that git ignores, and no change inside a submodule.",
        ]
    if start:
        lines.append(f"Like the lead, you start in {start}. The top of the repository is {cwd}.")
    elif directory := files.get("directory"):
        path = shlex.quote(f"{cwd}/{directory}")
        lines.append(f"The lead works in {directory}, where the task's paths start, so run `cd {path}` first.")
    if reworked := files.get("reworked", {}).get(name):
        lines.append(f"The lead has changed or removed some of your earlier lines in: {_list_paths(reworked)}.")
    return " ".join(["[OAH]", *lines, *(f"Note: {each}." for each in gaps)])


def describe_git_activity(activity: GitActivity) -> list[str]:
    """Write the warnings about a child's git commands."""
    listed = {
        _RESTORED: activity.restored,
        _REMOVED: activity.removed,
        "the child has removed these files from git's index, which apply does not change": activity.untracked,
        "the child's change lacks the work in its stashes": activity.stashes,
        "the child's change lacks its commits on these other branches": activity.branches,
    }
    warnings = [f"{text}: {_list_paths(names)}" for text, names in listed.items() if names]
    if activity.has_moved_head:
        warnings.append("the child's HEAD no longer descends from the lead's commit")
    return warnings


def select_losses(warnings: Sequence[str]) -> list[str]:
    """Return those warnings of a child's run that concern the lead's own work, and that `apply` repeats."""
    losses = (each for each in warnings if each.startswith((_RESTORED, _REMOVED, UNCHECKED)))
    return [each.replace(_REMOVED, f"{_REMOVED}, which `oah session apply --undo` restores") for each in losses]


def describe_left_behind(paths: Sequence[str], cwd: str) -> str:
    """Write the warning that `apply` cannot copy these files from the child, because git ignores them."""
    return (
        f"git ignores these files that the child wrote, so they stay in {cwd}: {_list_paths(paths)}. "
        "The lead cannot read them there, but can ask the child to quote or move them"
    )


def _describe_change(change: DiffSummary) -> str:
    if change.error is not None:
        return f"a change that could not be captured ({change.error})"
    if not change.files:
        return "no changed files"
    return f"{change.files} changed file{'s' if change.files > 1 else ''} (+{change.insertions} -{change.deletions})"


def _list_paths(paths: Sequence[str]) -> str:
    return ", ".join(paths[:_MAX_PATHS]) + (f" and {len(paths) - _MAX_PATHS} more" if len(paths) > _MAX_PATHS else "")
