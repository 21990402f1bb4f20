"""Write what the tools and OAH's notices say to a model."""

from __future__ import annotations

from collections.abc import Sequence

from oah.core.model.runs.error_owners import Owner, get_fault
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run, RunKind, RunStatus, StopReason
from oah.core.model.sessions.delegation import Child, ChildState, Merge
from oah.core.policy.delegation.waits import Deadlock

NO_WORK = "No child is working, and no message is pending."
_MAX_REPLY_CHARACTERS = 20_000
_MAX_PATHS = 50
_STATES = {ChildState.ASKING: "waiting for a person's answer", ChildState.WAITING: "waiting for a message"}


def is_worth_reporting(run: Run, reader: str | None) -> bool:
    """Return whether a child's ended run is news for the run `reader`. A stop with an earlier prompt is not."""
    has_work = run.result or run.attempt > 1 or (run.report.diff and run.report.diff.files)
    is_empty_wake = run.kind is RunKind.WAKE and run.status is RunStatus.COMPLETED and not has_work
    return not (is_empty_wake or (run.stop_reason is StopReason.PARENT and run.parent_run_id != reader))


def describe_result(name: str, run: Run) -> str:
    """Describe the end of a child's run."""
    lines = [f"{name} has finished."]
    if run.status is not RunStatus.COMPLETED:
        reason = f": {run.error.code}: {run.error.message}" if run.error else ""
        lines = [f"{name} did not finish ({run.status}{reason}). {_advise(run)}"]
    if (change := run.report.session_diff) is not None:
        lines.append(f"Its work so far: {_describe_change(change)}." + " Use apply to get it." * bool(change.files))
    lines += (f"Warning: {each}" for each in (*run.report.warnings, *(w.message for w in run.report.file_warnings)))
    if reply := run.result:
        lines += ["Its reply:", reply[:_MAX_REPLY_CHARACTERS]]
        if len(reply) > _MAX_REPLY_CHARACTERS:
            lines.append("[The reply was cut. Ask the child to write long results to a file.]")
    return "\n".join(lines)


def _advise(run: Run) -> str:
    """Tell a lead whether another task for the same child can succeed."""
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


def describe_child(child: Child) -> str:
    """Describe a child in one line."""
    state = _STATES.get(child.state, child.state.value)
    if child.run is not None and (child.state is ChildState.IDLE or child.run.status is RunStatus.QUEUED):
        state = child.run.status.value
    parts = [f"{child.name} ({child.session.lane.profile}): {state}"]
    if child.change is not None:
        parts.append(_describe_change(child.change))
    if child.has_unapplied_change:
        parts.append("latest change not applied" if child.applied else "not applied")
    elif child.applied:
        parts.append("applied")
    usage = child.session.usage
    if usage.total_tokens:
        parts.append(f"{usage.total_tokens:,} tokens" + (f", ${usage.cost_usd:.4f}" if usage.cost_usd else ""))
    return "; ".join(parts)


def describe_merge(name: str, merge: Merge) -> str:
    """Describe the outcome of `apply`."""
    lines = [f"The change of {name} was already applied, and nothing was changed now."] if merge["is_repeat"] else []
    if merge["merged"]:
        lines.append(f"Merged into your files, without a commit: {_list_paths(merge['merged'])}")
    if merge["conflicts"]:
        lines.append(f"Conflicts to resolve: {_list_paths(merge['conflicts'])}")
        lines.append(
            "Look for conflict markers. If a file has none, it is binary and stays yours, or one side deleted it."
        )
    if merge["withheld"]:
        paths = _list_paths(merge["withheld"])
        lines.append(f"Left out, as agent settings or files outside your directory (edit them yourself): {paths}")
    return "\n".join(lines) or f"Your files already have the change of {name}."


def _describe_change(change: DiffSummary) -> str:
    if change.error is not None:
        return f"a change that could not be captured ({change.error})"
    if not change.files:
        return "no changed files"
    return f"{change.files} changed file{'s' * (change.files > 1)} (+{change.insertions} -{change.deletions})"


def _list_paths(paths: Sequence[str]) -> str:
    return ", ".join(paths[:_MAX_PATHS]) + f" and {len(paths) - _MAX_PATHS} more" * (len(paths) > _MAX_PATHS)
