"""Named changes, which apply one prompt or script to many stored repositories.

A change has one *member* for each repository, which names the sessions that work there. Only OAH writes members. They
prove what the change created, whereas any caller can set the label, and a fork copies it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal, cast

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.runs.schedule import Overlap
from oah.core.model.sessions.session import Session
from oah.core.options import CHANGE, SessionOptions

LABEL = "change"
CHANGE_METADATA_KEY = "oah.change"
"""Marks a run that a change has submitted. Its value says whether it is `scheduled`, or its repository `named`."""
UNAPPROVED = "publish_unapproved"
"""The error of a run that was refused before it could touch the files. It does not count as its task's last run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A change. `session` and `run` hold the options that a later start inherits."""

    workspace_id: WorkspaceId
    name: str
    session: Mapping[str, Any] = field(default_factory=dict)
    run: Mapping[str, Any] = field(default_factory=dict)
    created_by: str = ""
    created_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class MemberKey:
    """Identifies a change's work in one repository."""

    workspace_id: WorkspaceId
    change: str
    repository: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A change's record of one repository. It outlives its sessions.

    Attributes:
        version: The number of submits. Each one compares it, so concurrent requests cannot both submit.
        repair_session_id: The session in which the watch's agent continues a script's pull request.
        branch: The session's branch. `branch_number` counts the branches that the change has used here.
        is_withdrawn: Whether the change itself has asked to close the pull request.
        is_stopped: Whether automatic repairs are off.
        prompts: Digests of the prompts that the branch has received, latest last. `round` is that of the last request.
        options: A digest of the options with which the session was created.
        limits: The run fields that later runs and repairs inherit.
        texts: The `title` and `body` that `publish` was last given for the branch.
        refusal: Why the last start was not accepted.
        earlier_usage: The usage of the sessions that were replaced.
    """

    key: MemberKey
    version: int = 0
    session_id: SessionId | None = None
    repair_session_id: SessionId | None = None
    branch: str = ""
    branch_number: int = 1
    pull_request_url: str | None = None
    is_withdrawn: bool = False
    is_stopped: bool = False
    prompts: tuple[str, ...] = ()
    round: str | None = None
    options: str = ""
    limits: Mapping[str, Any] = field(default_factory=dict)
    texts: Mapping[str, str] = field(default_factory=dict)
    refusal: str | None = None
    earlier_usage: Usage = UNKNOWN_USAGE


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeMark:
    """The stored session option that ties a session to its change.

    Attributes:
        is_script: Whether the session's agent executes its input.
        continues: Whether an earlier session of the change has created the branch.
        pull_request_url: The pull request of that session.
    """

    name: str
    is_script: bool = False
    continues: bool = False
    pull_request_url: str | None = None


def read_mark(session: Session) -> ChangeMark | None:
    """Return the mark of a session that a change has created."""
    stored = session.options.get(CHANGE)
    if not isinstance(stored, dict):
        return None
    return ChangeMark(**{name: stored[name] for name in ChangeMark.__slots__ if name in stored})


def add_mark(session: Session, mark: ChangeMark) -> Session:
    """Give an unsaved session the change's mark and label."""
    options = cast(SessionOptions, {**session.options, CHANGE: asdict(mark)})
    return replace(session, options=options, labels={**session.labels, LABEL: mark.name})


def identify_member(session: Session) -> MemberKey | None:
    """Return the member for which a session was created."""
    mark = read_mark(session)
    repository = session.repository if mark is not None else None
    if mark is None or repository is None or repository.name is None:
        return None
    return MemberKey(session.workspace_id, mark.name, repository.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairRules:
    """What a watch must respect when it continues a change's pull request.

    Attributes:
        is_halted: Whether only commands may start runs.
        preview: Where the change has work that nobody has asked to publish, relative to the session of the next run.
    """

    key: MemberKey
    limits: Mapping[str, Any]
    is_script: bool
    is_halted: bool
    preview: Literal["same_session", "other_session"] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StartRequest:
    """A request that each of some repositories gets a prompt.

    Attributes:
        session: Session fields. Its `repository` has no name.
        round: Makes this request differ from earlier ones with the same prompt.
        overlap: Set if a schedule has made the request. It applies to each repository.
    """

    workspace_id: WorkspaceId
    name: str
    session: Mapping[str, Any]
    run: Mapping[str, Any]
    by: str
    round: str | None = None
    overlap: Overlap | None = None


@dataclass(frozen=True, slots=True)
class PendingFiring:
    """A schedule's firing, with the repositories in which it has not started yet."""

    schedule_id: str
    request: StartRequest
    repositories: tuple[str, ...]


class RunOrigin(StrEnum):
    """How the request for a run has selected its repository."""

    SCHEDULE = "schedule"
    PATTERN = "pattern"
    NAME = "name"


class Result(StrEnum):
    """What an action did in one repository, or would do in a dry run."""

    STARTED = "started"
    AMENDED = "amended"
    PUBLISHING = "publishing"
    REQUEUED = "requeued"
    STOPPED = "stopped"
    CLOSED = "closed"
    UNCHANGED = "unchanged"
    SKIPPED = "skipped"
    REFUSED = "refused"
    DEFERRED = "deferred"
    """The caller must repeat the request for this repository."""


@dataclass(frozen=True, slots=True)
class Ceiling:
    """The most that runs can cost, in US dollars. None means that they have no limit."""

    run: float | None = 0
    repairs: float | None = 0


@dataclass(frozen=True, slots=True)
class Report:
    """An action's result in one repository. `loses_work` marks unpublished work that closing gives up."""

    repository: str
    result: Result
    detail: str = ""
    session_id: SessionId | None = None
    run_id: RunId | None = None
    ceiling: Ceiling = Ceiling()
    loses_work: bool = False
    retry_after_seconds: float = 0
