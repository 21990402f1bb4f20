"""Decide which runs may publish the work that a session has not pushed.

A *preview* is work that nobody has asked to publish. Only the session's owner releases it. *Stopped work* comes from a
request that was to be published, but that was cancelled or did not complete its turn. Any person's next request
continues it, but a repair or a review does not. Either kind is *withheld work*.
"""

from collections.abc import Sequence
from enum import Enum, StrEnum, auto

from oah.core.model.changes.change import CHANGE_METADATA_KEY, read_change_link
from oah.core.model.changes.task import RunBrief, SessionProgress
from oah.core.model.forges.labels import WATCH_METADATA_KEY, is_explicit
from oah.core.model.repositories.repository import Approval
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run, RunStatus
from oah.core.model.sessions.session import SessionState
from oah.core.options import RunOptions
from oah.core.policy.repositories.publishing import name_files

WITHHOLD_STEP = "withhold"
"""The step of a run that leaves its work unpublished. Its input is a value of `Leftover`."""


class Leftover(StrEnum):
    """The state of the earlier runs' work, if it differs from what the agent expects."""

    DEFERRED = "deferred"
    """A finished run has left its publication to the next one."""
    STOPPED = "stopped"
    DISCARDED = "discarded"


class Publisher(Enum):
    """On whose word a run publishes."""

    NOBODY = auto()
    OWNER = auto()
    CHAT = auto()
    """A person's request in a conversation, which a later one may take back."""
    FORGE_REQUEST = auto()
    """A writer's command or label in a watched repository."""
    WATCH = auto()
    """A repair or another run that a watch starts by itself."""
    SCHEDULE = auto()

    @property
    def is_automatic(self) -> bool:
        """Whether the session's owner has not submitted the run, so that it must wait for a preview."""
        return self in (Publisher.FORGE_REQUEST, Publisher.WATCH, Publisher.SCHEDULE)

    @property
    def is_request(self) -> bool:
        """Whether the run continues stopped work."""
        return self in (Publisher.CHAT, Publisher.FORGE_REQUEST)


NOTICES = {
    Leftover.DEFERRED: (
        "[OAH] Your earlier changes are not published yet. They will be after this turn, so undo any that this message"
        " takes back."
    ),
    Leftover.STOPPED: (
        "[OAH] An earlier request was stopped, and its changes are still in the files. If you change a file or make a"
        " commit, they are all published. So first undo those that are not wanted, and say what you have kept. If you"
        " are asked to publish them as they are, run `git add -A && git commit --allow-empty` with a fitting message."
    ),
    Leftover.DISCARDED: "[OAH] Your unpublished changes and commits were discarded. The files are those of the server.",
}


def find_publisher(run: Run, *, publishes: bool) -> Publisher:
    """Return on whose word a run publishes. `publishes` says whether the run or its session asks for it."""
    if not publishes:
        return Publisher.NOBODY
    change = run.metadata.get(CHANGE_METADATA_KEY)
    if isinstance(change, dict) and change.get("scheduled") is True:
        return Publisher.SCHEDULE
    if WATCH_METADATA_KEY in run.metadata:
        return Publisher.FORGE_REQUEST if is_explicit(run) else Publisher.WATCH
    return Publisher.CHAT if awaits_corrections(run.options) else Publisher.OWNER


def is_open(work: SessionProgress | None) -> bool:
    """Return whether the session accepts runs."""
    return work is not None and work.session.state is SessionState.OPEN


def has_unpublished_work(work: SessionProgress, *, is_proposed: bool) -> bool:
    """Return whether a session's files differ from the published ones. Undoing a proposed change is work too."""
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
    return not captured.diff.is_pushed and (digest is None or digest != captured.diff.digest)


def has_preview(work: SessionProgress | None, *, for_schedule: bool = False) -> bool:
    """Return whether a session may have work that nobody has asked to publish. Automatic work then waits."""
    checkout = work.session.checkout if work and is_open(work) else None
    if work is None or checkout is None or not checkout.base_commit:
        return False
    approval, captured = checkout.approval, work.captured
    is_in_change = read_change_link(work.session) is not None
    if approval is not None and approval.scope in (("all", "schedule") if for_schedule else ("all",)):
        if is_in_change or captured is None or captured.id <= approval.run_id:  # IDs sort by time.
            return False
        if _have_same_work(captured, work.approval_run):
            return False
        approval = None  # A worker of release 0.10.0 has run since.
    if approval is None and captured is None:
        return is_in_change
    if captured is None or (approval is not None and approval.run_id != captured.id and not _is_outdated(work)):
        return True  # A lost worker captures nothing.
    is_earlier_repair = approval is None and is_repair(captured)
    if is_earlier_repair or is_released(captured.diff, approval) or _is_stopped_diff(captured.diff, approval):
        return False
    return has_unpublished_work(work, is_proposed=checkout.pull_request_url is not None)


def has_stopped_work(work: SessionProgress | None) -> bool:
    """Return whether a session may have unfinished work, which only a person's next request may publish."""
    checkout = work.session.checkout if work and is_open(work) else None
    if work is None or checkout is None or (approval := checkout.approval) is None or has_preview(work):
        return False
    captured = work.captured
    if approval.scope != "all":
        return captured is not None and _is_stopped_diff(captured.diff, approval)
    is_cancelled = work.approval_run is not None and work.approval_run.status is RunStatus.CANCELLED
    if approval.progress != "unfinished" and not is_cancelled:
        return False
    if captured is None or captured.id < approval.run_id:
        return True  # A lost worker captures nothing.
    is_proposed = checkout.pull_request_url is not None
    return not is_released(captured.diff, approval) and has_unpublished_work(work, is_proposed=is_proposed)


def is_released(diff: DiffSummary | None, approval: Approval | None) -> bool:
    """Return whether a session's diff is the change that the server has, or the one whose publication has failed."""
    return diff is not None and (diff.is_pushed or _is_named(diff, approval.released_diff if approval else None))


def is_repair(run: RunBrief) -> bool:
    """Return whether a watch has started a run."""
    return (run.actor or "").startswith("watch:")


def awaits_corrections(options: RunOptions) -> bool:
    """Return whether a run is a request in a conversation, which a later one may take back."""
    return options.get("publish", {}).get("await_corrections", False)


def find_correction(queue: Sequence[Run]) -> Run | None:
    """Return the waiting run to which the active one leaves its publication. A delayed run may wait for days."""
    waiting = (each for each in queue if each.status is RunStatus.QUEUED and each.due_at is None)
    return next((each for each in waiting if awaits_corrections(each.options)), None)


def leaves_withheld_work(diff: DiffSummary, approval: Approval, status: RunStatus) -> bool:
    """Return whether the owner's run, which has written `approval`, leaves changes for which a watch must wait."""
    is_approved = approval.scope == "all" and status is not RunStatus.CANCELLED
    return bool(diff.unpushed) and not (is_approved or is_released(diff, approval))


def describe_withheld_work(session_id: str, diff: DiffSummary) -> str:
    """Write the warning of a run that makes a watch wait."""
    return (
        "the watch's repairs and reviews wait, because these files have unpublished changes:"
        f" {name_files(diff.unpushed or (), diff.unpushed_count)}; {advise_on_withheld_work(session_id)}"
    )


def advise_on_withheld_work(session_id: str) -> str:
    """Name the commands that publish or drop withheld work."""
    return (
        f"publish them with `oah session publish {session_id}`,"
        f" or drop them with `oah session discard {session_id} --unpublished`"
    )


def _is_stopped_diff(diff: DiffSummary | None, approval: Approval | None) -> bool:
    return diff is not None and approval is not None and _is_named(diff, approval.stopped_diff)


def _is_named(diff: DiffSummary, files_id: str | None) -> bool:
    return files_id is not None and files_id == diff.files_id


def _is_outdated(work: SessionProgress) -> bool:
    """Return whether a run has completed without updating the approval, as release 0.10.0 does outside a change.

    The runs' ends decide, because a requeue puts runs out of the order of their IDs.
    """
    ended_at = work.approval_run.ended_at if work.approval_run else None
    if ended_at is None or read_change_link(work.session) is not None:
        return False
    completed = (each for each in (work.captured, work.published) if each and each.status is RunStatus.COMPLETED)
    return any(each.ended_at is not None and each.ended_at > ended_at for each in completed)


def _have_same_work(run: RunBrief, other: RunBrief | None) -> bool:
    """Return whether two runs are known to have left the same files and commits."""
    if other is None or run.diff is None or other.diff is None or None in (run.diff.digest, run.diff.head):
        return False
    return (run.diff.digest, run.diff.head) == (other.diff.digest, other.diff.head)
