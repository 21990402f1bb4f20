"""Issues, pull requests, comments and checks, in one form for all forges."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Literal


class ItemKind(StrEnum):
    """The kinds of discussion. GitLab numbers them separately."""

    ISSUE = "issue"
    PULL_REQUEST = "pull_request"


@dataclass(frozen=True, slots=True, order=True)
class ItemRef:
    """Identifies an issue or a pull request. `repository` is a path, and is empty for the watched repository."""

    kind: ItemKind
    number: int
    repository: str = ""

    @property
    def is_issue(self) -> bool:
        """Whether it is an issue."""
        return self.kind is ItemKind.ISSUE

    def __str__(self) -> str:
        name = f"{'issue' if self.is_issue else 'pull request'} {self.number}"
        return f"{name} of `{self.repository}`" if self.repository else name


@dataclass(frozen=True, slots=True)
class TextRef:
    """Identifies a text of an item. `key` is a comment's key, or `description`."""

    item: ItemRef
    key: str


@dataclass(frozen=True, slots=True)
class Person:
    """An account on the forge."""

    id: int
    login: str
    is_bot: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectInfo:
    """A repository as a token sees it. `id` survives a rename, and `now` is the forge's time."""

    id: str
    now: datetime
    may_write: bool
    sees_permissions: bool


@dataclass(frozen=True, slots=True)
class Quota:
    """A token's remaining requests.

    `resource` is `core`, or one of GitHub's separate limits: `graphql`, `content_per_hour` or `content_per_minute`.
    """

    resource: str
    limit: int
    remaining: int
    resets_at: datetime


@dataclass(frozen=True, slots=True)
class PullSummary:
    """The parts of a pull request that change without updating it. `checks` is any text that changes with them."""

    head: str
    checks: str
    conflicts: bool | None


@dataclass(frozen=True, slots=True)
class ItemUpdate:
    """An entry in the list of recently updated items. `is_untouched` marks a new pull request without any comment."""

    ref: ItemRef
    updated_at: datetime
    is_open: bool
    is_untouched: bool = False


@dataclass(frozen=True, slots=True)
class Attachment:
    """A file in the forge's own storage. `is_guessable` means that a person could link to it without having seen it."""

    url: str
    name: str
    is_guessable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Comment:
    """A comment, a review's summary or a review's comment on a line.

    Attributes:
        id: The forge's ID, which is unique only within the kind.
        created_at: When other people could first see it.
        by_token: Whether the token's account wrote it. That account may also be a person's.
        review: The ID of the review that it is part of.
        place: The file and the lines that it refers to.
        hunk: The part of the diff that ends with those lines.
        discussion: Identifies the review thread that it opens or continues.
        attachments: The files that the forge lists below the text. The text can link to others.
        is_summary: Whether this plain comment is a review's summary. GitLab marks one only after it has stored it, so
            the kind and the key do not change.
        is_resolved: Whether a person has marked it as resolved, so that it is no longer a request.
        literal_tags: As in `Item`.
        addressee: OAH's login, if a mention of it in this comment is a request.
    """

    id: int
    kind: Literal["comment", "review", "approval", "line"] = "comment"
    author: Person
    text: str
    created_at: datetime
    url: str
    by_token: bool = False
    review: int | None = None
    place: str | None = None
    hunk: str = ""
    discussion: str | None = None
    edited_at: datetime | None = None
    attachments: tuple[Attachment, ...] = ()
    is_summary: bool = False
    is_resolved: bool = False
    literal_tags: frozenset[str] = frozenset()
    addressee: str = ""

    @property
    def key(self) -> str:
        """Identifies the comment within its item."""
        return f"{self.kind}:{self.id}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Labelling:
    """The latest addition of OAH's label, or the latest assignment to its account."""

    id: int
    author: Person
    created_at: datetime


@dataclass(frozen=True, slots=True)
class Revision:
    """An update that may have changed an issue's title or description. `editor` is None if the forge names nobody."""

    created_at: datetime
    editor: Person | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """An issue or a pull request, with its comments from oldest to newest.

    Attributes:
        is_hidden_from_readers: Whether it is confidential, while anybody who sees the project can read its branches.
        labelling: Set only while the item has OAH's label.
        assignment: Set only while an issue is assigned to OAH's account, and if the watch takes that as a request.
        addressee: As in `Comment`, for the description.
        base: A pull request's target, or the branch that an issue on Gitea names.
        head: The commit at the tip of a pull request's `branch`.
        base_commit: A commit of `base` that lacks the pull request's changes, also after its merge.
        conflicts: Whether the pull request conflicts with `base`, or None if the forge does not know yet.
        literal_tags: The HTML tags that the forge shows as text. `?` stands for a processing instruction.
    """

    ref: ItemRef
    state: Literal["open", "closed", "merged"]
    title: str
    body: str
    author: Person
    url: str
    created_at: datetime
    updated_at: datetime
    comments: tuple[Comment, ...] = ()
    attachments: tuple[Attachment, ...] = ()
    is_confidential: bool = False
    is_hidden_from_readers: bool = False
    is_locked: bool = False
    has_label: bool = False
    labelling: Labelling | None = None
    assignees: tuple[str, ...] = ()
    assignment: Labelling | None = None
    addressee: str = ""
    branch: str = ""
    base: str = ""
    head: str = ""
    base_commit: str = ""
    from_fork: bool = False
    is_draft: bool = False
    conflicts: bool | None = False
    literal_tags: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """The latest result of one CI job on a commit.

    Attributes:
        workflow: On GitHub, the workflow's file or the App. Their jobs can have the same name.
        annotations: The remarks of a failed check, each with its file and line.
        job: The job's ID, with which GitHub and GitLab serve its log.
        revision: The commit's ID. On Gitea, OAH finds the log through that commit's workflow runs.
    """

    name: str
    state: Literal["pending", "passed", "failed"]
    workflow: str = ""
    description: str = ""
    annotations: tuple[str, ...] = ()
    url: str = ""
    finished_at: datetime | None = None
    job: int | None = None
    revision: str = ""
