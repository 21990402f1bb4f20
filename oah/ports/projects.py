"""Interface to the issues, reviews and checks of a repository on a forge."""

from __future__ import annotations

from datetime import datetime
from typing import Protocol

from oah.core.model.forge import Attachment, Change, Check, Item, ItemRef, Line, Person, ProjectInfo, Revision, TextRef
from oah.core.parsing.git_url import GitUrl


class Project(Protocol):
    """One repository's API under one token. Methods raise `AgentError`."""

    def describe(self) -> ProjectInfo:
        """Return the repository's identity and the token's rights."""

    def verify(self) -> None:
        """Raise if the token cannot read something that only a later poll would need."""

    def list_changes(self, since: datetime) -> list[Change]:
        """Return the issues and pull requests that were updated at or after a time, whether open or not."""

    def read_item(self, ref: ItemRef) -> Item | None:
        """Return an issue or a pull request with its comments, or None if it does not exist."""

    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the updates that may have changed an issue's title or description, in any order."""

    def is_writer(self, person: Person) -> bool:
        """Return whether a person, and not a bot, may push to the repository."""

    def list_checks(self, revision: str) -> list[Check]:
        """Return the checks of a commit, or of a branch's tip."""

    def read_log(self, check: Check) -> str:
        """Return a check's log, or an empty string if the forge does not give it."""

    def find_attachment(self, link: str) -> Attachment | None:
        """Return the file to which a link in a text leads, if that is in the forge's own storage."""

    def read_attachment(
        self, attachment: Attachment, source: TextRef, *, max_bytes: int, anonymous: bool = False
    ) -> bytes:
        """Download a file of the text `source`, with the token unless `anonymous` is set. A larger one is an error."""

    def post_on_line(self, ref: ItemRef, line: Line, text: str) -> bool:
        """Comment on a line of a pull request, without approving it. Return False if the forge refuses that line."""

    def post_in_discussion(self, ref: ItemRef, discussion: str, text: str) -> bool:
        """Reply in a review thread. Return False if that is no longer possible."""

    def post_comment(self, ref: ItemRef, text: str) -> int:
        """Add a comment and return its ID."""

    def edit_comment(self, ref: ItemRef, comment_id: int, text: str) -> None:
        """Replace the text of a comment."""


class Projects(Protocol):
    """Opens repositories on GitHub, Gitea, Forgejo and GitLab."""

    def connect(self, repository: GitUrl, credential: str, app_id: str | None) -> Project:
        """Find the repository's API. With `app_id`, the credential is a GitHub App's key. Raises `AgentError`."""
