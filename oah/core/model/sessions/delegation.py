"""A lead and its children. A lead is a session with `delegate_to`, or an API key's actor that uses the same tools."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict, cast

from oah.core.model.ids import SessionId
from oah.core.options import DELEGATED

if TYPE_CHECKING:  # `oah session apply` imports this module, and needs none of these.
    from oah.core.model.runs.report import DiffSummary
    from oah.core.model.runs.run import Run
    from oah.core.model.sessions.session import Session

SERVER_NAME = "oah"
"""The name of the tools' MCP server in an agent's program."""
LEAD = "lead"
EVERYONE = "all"
TAG_MARK = "@"
"""Separates a child's name from the tag of the editor's conversation that has started it."""
SYSTEM = "OAH"
"""The sender of results and other notices. A child's name is in lower case, so it cannot be mistaken for this one."""
MAX_MESSAGES = 50
"""This many messages from one agent to another during one run of their lead count as a loop."""


class SharedTree(TypedDict):
    """A lead's files at one time, as a git tree and the blob with its objects."""

    tree: str
    blob: str


class SparsePatterns(TypedDict):
    """The content of a checkout's `info/sparse-checkout`, and whether git reads it in cone mode."""

    text: str
    is_cone: bool


class SharedFiles(SharedTree):
    """Everything that a task gets from its lead's directory. Release 0.8.0 wrote only the required keys.

    Attributes:
        directory: The lead's subdirectory.
        starts_in_directory: Whether a new child's agent starts there. Before release 0.10.0, it started at the top.
        sparse: The lead's patterns, if it has a sparse checkout.
        is_partial: Whether the lead works in a partial clone, which lacks the content of some files and commits.
        filtered: Some of the files that the child gets as git stores them, because it lacks their filter.
        head: The lead's commit, or an empty text before the first one.
        history_ends: The blob's commits whose parents it lacks.
        git_directory: The user's repository, from which a child on the same host reads the history and the submodules.
        source: The top of the lead's working tree, unless it is a clone that the child makes too.
        ignored: The ignored paths there that a child on the same host copies. `skipped` names the others.
        changed_submodules: The submodules with uncommitted work, which the child does not get.
        merge_bases: By a child's name and start tree, that tree with the part of its change that the lead has.
        reworked: By a child's name, the files in which the lead has undone some of that part.
        reverted: By a child's name, the files of an apply that the lead has taken back. The child keeps that change.
    """

    directory: str
    starts_in_directory: NotRequired[bool]
    sparse: NotRequired[SparsePatterns]
    is_partial: NotRequired[bool]
    filtered: NotRequired[list[str]]
    head: NotRequired[str]
    branch: NotRequired[str]
    history_ends: NotRequired[list[str]]
    git_directory: NotRequired[str]
    source: NotRequired[str]
    ignored: NotRequired[list[str]]
    skipped: NotRequired[list[str]]
    changed_submodules: NotRequired[list[str]]
    merge_bases: NotRequired[dict[str, str]]
    reworked: NotRequired[dict[str, list[str]]]
    reverted: NotRequired[dict[str, list[str]]]


class Delegated(TypedDict):
    """The session option that links a child to its lead, and records the files that the lead has shared.

    Attributes:
        files: The lead's files at the child's first task, or None if the lead did not work in a git repository.
        latest: The lead's files at the latest task, once there is more than one task.
        earlier: The git trees of the first task and of some later ones. The child's diff can still start from them.
        ignored: The git-ignored paths of all tasks, once there is more than one task.
    """

    lead: SessionId
    name: str
    files: SharedFiles | None
    latest: NotRequired[SharedFiles]
    earlier: NotRequired[list[SharedTree]]
    ignored: NotRequired[list[str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """The outcome of bringing a lead's files into a child's directory.

    Attributes:
        marked: The files with conflict markers.
        replaced: The files whose conflict has no markers. They have the lead's version, with the child's beside them.
        submodules: The submodules that are empty, or at another commit than the lead's.
        has_pointers: Whether some LFS files lack their content.
    """

    is_first: bool
    marked: Sequence[str] = ()
    replaced: Sequence[str] = ()
    submodules: Sequence[str] = ()
    has_pointers: bool = False


@dataclass(frozen=True, slots=True)
class Postponed:
    """A delivery that was not made, because it would end the child's unfinished rebase, merge or cherry-pick."""

    operation: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GitActivity:
    """The effects of a child's git commands since it got its lead's files.

    Attributes:
        restored: The files from which a stash, a reset or a checkout took the lead's work. They have it again.
        removed: The files that lack the lead's uncommitted work without such a command, as after an edit.
        untracked: The files of the lead's commit that the child has kept, but removed from its index.
        stashes: The description of each new stash.
        branches: The other branches with new commits.
        has_moved_head: Whether `HEAD` no longer descends from the lead's commit.
    """

    restored: Sequence[str] = ()
    removed: Sequence[str] = ()
    untracked: Sequence[str] = ()
    stashes: Sequence[str] = ()
    branches: Sequence[str] = ()
    has_moved_head: bool = False


class Merge(TypedDict):
    """The paths of an applied change. A worker of release 0.9.0 sends fewer keys.

    Attributes:
        merged: The files that have changed without a conflict. `added` and `deleted` are among them.
        is_repeat: Whether the files had the change already.
        reworked: The files in which the lead has undone a part of an earlier merge. That part stays undone.
        restored: The files whose change the lead had reverted, and has now got again.
        filtered: The copies of the replaced files that had content which a filter keeps out of git.
        notes: Warnings about the lead's own work, such as an interrupted apply that was not rolled back completely.
    """

    merged: list[str]
    conflicts: list[str]
    withheld: list[str]
    is_repeat: bool
    reworked: NotRequired[list[str]]
    restored: NotRequired[list[str]]
    added: NotRequired[list[str]]
    deleted: NotRequired[list[str]]
    filtered: NotRequired[list[str]]
    notes: NotRequired[list[str]]


class ChildState(StrEnum):
    """What a child is doing."""

    WORKING = "working"
    """It has a run or a message to work on."""
    ASKING = "asking"
    """It needs a person's approval or answer."""
    WAITING = "waiting"
    """It waits for a message."""
    IDLE = "idle"

    @property
    def is_busy(self) -> bool:
        """Whether a result can arrive without a person's help."""
        return self in (ChildState.WORKING, ChildState.WAITING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Child:
    """A session to which a lead has delegated. `run` is the child's active run, or else its latest run.

    `applied` is the digest of the child's last change that was merged into the lead's files. It no longer applies once
    a later task has started from those files.
    """

    name: str
    session: Session
    state: ChildState
    run: Run | None
    whole_change: DiffSummary | None
    applied: str | None

    @property
    def change(self) -> DiffSummary | None:
        """The change that the lead merges. It starts from the lead's files as the child last got them."""
        return self.whole_change and self.whole_change.for_lead

    @property
    def has_unapplied_change(self) -> bool:
        """Whether the lead lacks some of the child's work. That includes a change that could not be captured."""
        return self.change is not None and (self.change.digest != self.applied or self.change.error is not None)


def read_delegated(session: Session) -> Delegated | None:
    """Return the option that links a child session to its lead, or None if the session is not a child."""
    return cast("dict[str, Any]", session.options).get(DELEGATED)


def get_latest_files(delegated: Delegated) -> SharedFiles | None:
    """Return the lead's files from which a child's next run starts."""
    return delegated.get("latest", delegated["files"])


def find_lead(session: Session) -> SessionId | None:
    """Return a child's lead, a lead's own ID, or None for any other session."""
    if (delegated := read_delegated(session)) is not None:
        return delegated["lead"]
    return session.id if session.options.get("delegate_to") else None


def get_name(session: Session) -> str:
    """Return the name of a lead or a child."""
    delegated = read_delegated(session)
    return LEAD if delegated is None else delegated["name"]
