"""Interface to the issues, reviews and checks of a repository on a forge, a git server such as GitHub or GitLab."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Protocol

from oah.core.model.forges.forge import (
    Attachment,
    Check,
    Comment,
    Item,
    ItemRef,
    ItemUpdate,
    Labelling,
    Person,
    ProjectInfo,
    PullSummary,
    Quota,
    Revision,
    TextRef,
)
from oah.core.model.forges.review import FileDiff, LineComment
from oah.core.parsing.git_url import GitUrl


class Project(Protocol):
    """API client for one repository on a server such as GitHub, using one token. Methods raise `AgentError`."""

    @property
    def timestamp_precision(self) -> timedelta:
        """How long after an update of an issue or pull request a second update may leave its timestamp unchanged."""

    def list_quotas(self) -> list[Quota]:
        """Return the token's API rate limits as of the last response, without making a request."""

    def describe(self) -> ProjectInfo:
        """Return the repository's identity and the token's rights."""

    def verify(self) -> None:
        """Raise if the token cannot read something that only a later poll would need."""

    def list_changes(self, since: datetime) -> list[ItemUpdate]:
        """Return the issues and pull requests that were updated at or after a time, whether open or not."""

    def summarize_pull_requests(self, numbers: Sequence[int]) -> dict[int, PullSummary]:
        """Describe open pull requests with as few requests as the forge allows. The result may omit any of them."""

    def read_item(self, ref: ItemRef) -> Item | None:
        """Return an issue or a pull request with its comments, or None if it does not exist."""

    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the updates that may have changed an issue's title or description, in any order."""

    def is_writer(self, person: Person) -> bool:
        """Return whether a person, and not a bot, may push to the repository."""

    def read_login(self) -> str:
        """Return the name by which people mention the token's account."""

    def find_assignment(self, ref: ItemRef, login: str) -> Labelling | None:
        """Return the latest assignment of an issue to an account."""

    def has_label(self) -> bool:
        """Return whether people can choose OAH's label in this repository."""

    def create_label(self) -> None:
        """Create OAH's label."""

    def request_review(self, ref: ItemRef, login: str) -> None:
        """Add a person to a pull request's reviewers. This can be repeated."""

    def list_checks(self, revision: str) -> list[Check]:
        """Return the checks of a commit, or of a branch's tip."""

    def read_log(self, check: Check) -> str:
        """Return a check's log, or an empty string if the forge does not give it."""

    def find_attachment(self, link: str) -> Attachment | None:
        """Return the attached file to which a link leads, or None if the link is not to the server's own storage."""

    def read_attachment(
        self, attachment: Attachment, source: TextRef, *, max_bytes: int, anonymous: bool = False
    ) -> bytes:
        """Download a file that is attached to the description or comment `source`.

        The request uses the token unless `anonymous` is set. A file larger than `max_bytes` is an error.
        """

    def read_diff(self, ref: ItemRef, commit: str) -> list[FileDiff] | None:
        """Return the files that a pull request changes, or None if `commit` is no longer its latest."""

    def read_push_time(self, item: Item) -> datetime | None:
        """Return when a pull request's head was pushed, if the forge has a record of that."""

    def read_commit_time(self, commit: str) -> datetime:
        """Return the time at which a commit was made or last rebased."""

    def list_resolved(self, ref: ItemRef) -> set[str]:
        """Return the resolved review threads whose comments `read_item` does not mark as resolved."""

    def resolve_discussion(self, ref: ItemRef, comment: Comment, text: str) -> None:
        """Resolve the thread that a comment opens. Where that is not possible, the comment gets this text."""

    def post_review(self, ref: ItemRef, commit: str, summary: str, comments: Sequence[LineComment]) -> bool:
        """Post one review, which neither approves nor blocks. Return False if the forge refuses all of it."""

    def post_in_discussion(self, ref: ItemRef, discussion: str, text: str) -> bool:
        """Reply in a review thread. Return False if that is no longer possible."""

    def post_comment(self, ref: ItemRef, text: str) -> int:
        """Add a comment and return its ID."""

    def edit_comment(self, ref: ItemRef, comment_id: int, text: str) -> None:
        """Replace the text of a comment."""


class Projects(Protocol):
    """Opens repositories on GitHub, Gitea, Forgejo and GitLab."""

    def connect(self, repository: GitUrl, credential: str, app_id: str | None, *, is_known: bool = False) -> Project:
        """Find the repository's API. With `app_id`, the credential is a GitHub App's key. Raises `AgentError`.

        `is_known` says that the credential has worked for this repository. It is then assumed to have the API and the
        App's installation of its owner's other repositories, which saves a new leader several requests for each.
        """
