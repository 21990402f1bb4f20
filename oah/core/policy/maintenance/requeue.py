"""Decide which files a manually requeued run starts from, and describe them."""

from collections.abc import Iterable
from datetime import datetime

from oah.core.model.changes.change import read_change_link
from oah.core.model.forges.labels import WATCH_METADATA_KEY
from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run, RunKind, RunStatus
from oah.core.model.sessions.session import Session
from oah.core.policy.changes.scripts import is_sure_to_repeat
from oah.errors import Conflict

RESTARTED_AS = "restarted_as"
"""The key in a run's recovery record that names the run which repeats it in a fork."""


def describe_current_files(run: Run, session: Session) -> str:
    """Say which files a run gets if it is requeued in its own session."""
    place = f"the files in {session.cwd}" if session.cwd else "the session's current files"
    if not run.attempt:
        return place
    return f"{place}, which may include part of its earlier attempt and the work of later runs"


def needs_own_session(run: Run) -> bool:
    """Return whether a run came from a message or a watched repository, so that no fork can repeat it."""
    return run.kind is not RunKind.PROMPT or WATCH_METADATA_KEY in run.metadata


def list_starts(run: Run, session: Session, *, has_model: bool | None) -> list[str]:
    """List the starts of a requeue that can do what they say. `has_model` is None for an unknown agent.

    A script has no turn to continue. Only a change can skip a script whose result it has pushed.
    """
    starts = ["repeat"]
    if not run.attempt:
        return starts
    has_turn = has_model is not False or read_change_link(session) is not None
    is_interrupted = run.status is not RunStatus.COMPLETED and not run.allows_command
    if has_turn and is_interrupted and not is_sure_to_repeat(run, session):
        starts.append("continue")
    if not (session.cwd or needs_own_session(run)):
        starts.append("original")
    return starts


def find_predecessor(run: Run, started_at: datetime, session: Session, others: Iterable[Run]) -> RunId | None:
    """Return the run that left the files with which `run` first started, or None if the session had none.

    Raises Conflict `snapshot_unavailable` if those files are not known.
    """
    earlier = []
    is_known = True
    for other in others:
        if other.id != run.id and other.attempt and other.created_at <= started_at:
            if other.ended_at is not None and other.ended_at <= started_at:
                earlier.append((other.ended_at, other.id))
            elif _count_requeues(other):  # It no longer names the snapshot of its first execution.
                is_known = False
    is_fork = session.home is not None and session.home.forked_from is not None
    is_first = run.position == 1 + _count_requeues(run) and not is_fork
    if is_known and (earlier or is_first):
        return max(earlier)[1] if earlier else None
    raise Conflict(
        f"the files from before run {run.id} are no longer known",
        code="snapshot_unavailable",
        hint="requeue it on the current files, or choose a run with `oah session fork`",
    )


def describe_original_files(predecessor: RunId | None) -> str:
    """Say which files a run gets if it is repeated in a fork."""
    if predecessor is None:
        return "a new working directory in a fork of the session, without any uploads"
    return f"the files that run {predecessor} left, in a fork of the session and without any later uploads"


def _count_requeues(run: Run) -> int:
    return int((run.recovery or {}).get("manual_requeue_count", 0))


def require_attempt(run: Run, attempt: int | None) -> None:
    """Raise Conflict `run_changed` if the caller has named the attempt that it saw, and the run has had another."""
    if attempt not in (None, run.attempt):
        message = f"the last attempt of run {run.id} is number {run.attempt}, not {attempt}, so it was not requeued"
        raise Conflict(message, code="run_changed", hint="check its latest result first")


def build_answered_error(run_id: RunId) -> Conflict:
    """Build the refusal to requeue a run whose caller on the event bus has its final response."""
    return Conflict(
        f"run {run_id} belongs to a bus request with a final response, so its caller would not learn of a requeue",
        code="run_answered",
        hint="let the application send a new request, or pass --force (force in the API)",
    )
