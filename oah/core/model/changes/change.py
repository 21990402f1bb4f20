"""Named changes, which apply one prompt or script to many stored repositories.

A change has one *member* for each repository. A member is a record that names the change's sessions in that repository.
Only OAH writes members, so they prove which sessions the change created. A session's `change` label proves nothing,
because any caller can set the label and a fork copies it.

A *repair* is a run that follows up on the change's pull request, for example after a failed check. Repairs are started
by the repository's *watch*, which polls the forge.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal, cast

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.runs.overlap import Overlap
from oah.core.model.sessions.session import Session
from oah.core.options import CHANGE, SessionOptions

LABEL = "change"
CHANGE_METADATA_KEY = "oah.change"
"""Metadata key that marks a run submitted by a change.

The value holds flags. `scheduled` means that a schedule requested the run. `named` means that the request selected the
repository by name instead of by pattern.
"""
UNAPPROVED = "publish_unapproved"
"""The error code of a run that was refused before it could touch the files.

Such a run does not count as its task's last run.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A named prompt or script that is applied to many repositories.

    `session` and `run` hold the session and run options that later requests to start this change inherit.
    """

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
    """A change's record of one repository. The record remains after its sessions are deleted.

    Attributes:
        version: The number of submits. It is an optimistic lock, so two concurrent requests cannot both submit.
        repair_session_id: The separate session in which an agent follows up on a script's pull request.
        branch: The session's branch.
        branch_number: The number of branches that the change has used in this repository.
        is_withdrawn: Whether the change itself has asked to close the pull request.
        is_stopped: Whether automatic repairs are off.
        prompts: Digests of the prompts that the branch has received, latest last.
        round: The `StartRequest.round` of the last request.
        options: A digest of the options with which the session was created.
        limits: The run fields that later runs and repairs inherit.
        texts: The `title` and `body` that `publish` was last given for the branch.
        refusal: The reason why the last start request was refused.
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
class ChangeLink:
    """The stored session option that ties a session to its change.

    Attributes:
        is_script: Whether the session's input is a script to execute instead of a prompt for a model.
        continues: Whether an earlier session of the change has created the branch.
        pull_request_url: The pull request of that session.
    """

    name: str
    is_script: bool = False
    continues: bool = False
    pull_request_url: str | None = None


def read_change_link(session: Session) -> ChangeLink | None:
    """Return the option that ties a session to its change, or None if no change created the session."""
    stored = session.options.get(CHANGE)
    if not isinstance(stored, dict):
        return None
    return ChangeLink(**{name: stored[name] for name in ChangeLink.__slots__ if name in stored})


def add_change_link(session: Session, mark: ChangeLink) -> Session:
    """Give an unsaved session the change's mark and label."""
    options = cast(SessionOptions, {**session.options, CHANGE: asdict(mark)})
    return replace(session, options=options, labels={**session.labels, LABEL: mark.name})


def identify_member(session: Session) -> MemberKey | None:
    """Return the member for which a session was created."""
    mark = read_change_link(session)
    repository = session.repository if mark is not None else None
    if mark is None or repository is None or repository.name is None:
        return None
    return MemberKey(session.workspace_id, mark.name, repository.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairRules:
    """The restrictions on the runs that a watch starts to follow up on a change's pull request.

    Attributes:
        is_halted: Whether automatic repairs have stopped, so that only a user's explicit command may start a run.
        preview: Set if the change has edits that no person has asked to publish. The value says whether those edits are
            in the session that the next run would use.
    """

    key: MemberKey
    limits: Mapping[str, Any]
    is_script: bool
    is_halted: bool
    preview: Literal["same_session", "other_session"] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StartRequest:
    """A request to run a change's prompt or script in a set of repositories.

    Attributes:
        session: The fields of each new session. The `repository` field omits the name, which differs per session.
        round: An identifier that distinguishes this request from earlier requests with the same prompt.
        overlap: The schedule's overlap policy, applied to each repository. None unless a schedule made the request.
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
    """The maximum cost of one run and of all its automatic repairs, in US dollars. None means no limit."""

    run: float | None = 0
    repairs: float | None = 0


@dataclass(frozen=True, slots=True)
class Report:
    """The result of an action on a change, such as starting or closing it, in one repository.

    `loses_work` means that closing the change abandons unpublished edits in that repository.
    """

    repository: str
    result: Result
    detail: str = ""
    session_id: SessionId | None = None
    run_id: RunId | None = None
    ceiling: Ceiling = Ceiling()
    loses_work: bool = False
    retry_after_seconds: float = 0
