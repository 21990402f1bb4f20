"""The parts of the API that Gitea and Forgejo have copied from GitHub."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, ClassVar, Literal
from urllib.parse import quote

from oah.adapters.forge.projects.api import ProjectApi, checked, format_time, parse_time, read_edit_time
from oah.core.model.forges.forge import (
    Attachment,
    Check,
    Comment,
    Item,
    ItemKind,
    ItemRef,
    ItemUpdate,
    Labelling,
    Person,
    Quota,
    Revision,
    TextRef,
)
from oah.core.model.forges.labels import LABEL, LABEL_COLOR, LABEL_DESCRIPTION
from oah.core.model.forges.review import FileDiff

_STATES: Mapping[str, Literal["pending", "failed"]] = {"pending": "pending", "failure": "failed", "error": "failed"}


class HubProject(ABC):
    """Base class of the projects on these forges. See `Project` for the public methods."""

    timestamp_precision = timedelta(seconds=20)
    """The time after an update during which another update may keep the item's timestamp.

    Timestamps have whole seconds. The rest of this time allows for a replica that lags.
    """
    status_field: ClassVar[str]
    """The field with the state of a commit status."""
    branch_field: ClassVar[str]
    """The field of a pull request's head that names its branch, even after that was deleted."""

    def __init__(self, api: ProjectApi) -> None:
        self._api = api

    def list_quotas(self) -> list[Quota]:
        """Return the token's quotas. Gitea has none."""
        return self._api.list_quotas()

    @checked
    def list_changes(self, since: datetime) -> list[ItemUpdate]:
        """List the issues, which include the pull requests. Their order of creation keeps the pages stable."""
        return [
            ItemUpdate(
                ItemRef(ItemKind.PULL_REQUEST if each.get("pull_request") else ItemKind.ISSUE, int(each["number"])),
                parse_time(each["updated_at"]),
                is_open=each["state"] == "open",
                is_untouched=_is_untouched(each),
            )
            for each in self._api.pages("issues", state="all", since=format_time(since))
        ]

    @checked
    def read_item(self, ref: ItemRef) -> Item | None:
        """Read an item with its comments, and a pull request's reviews."""
        path = f"{'issues' if ref.is_issue else 'pulls'}/{ref.number}"
        if (found := self._api.find(path)) is None:
            return None
        comments = [self._read_comment(each) for each in self._list_comments(ref.number)]
        has_label = any(each["name"].casefold() == LABEL for each in found["labels"] or ())
        item = Item(
            ref=ref,
            state="merged" if found.get("merged") else "open" if found["state"] == "open" else "closed",
            title=str(found["title"]),
            body=str(found["body"] or ""),
            author=read_person(found["user"]),
            url=str(found["html_url"]),
            created_at=parse_time(found["created_at"]),
            updated_at=parse_time(found["updated_at"]),
            attachments=self._list_attachments(found),
            is_locked=bool(found.get("locked") or found.get("is_locked")),
            base=_read_issue_branch(found),
            has_label=has_label,
            labelling=self._find_labelling(ref.number) if has_label else None,
            assignees=tuple(str(each["login"]) for each in found.get("assignees") or () if each),
        )
        if not ref.is_issue:
            own = {each.author for each in comments if each.by_token}  # GitHub names an App only on plain comments.
            reviews = self._list_reviews(ref.number)
            comments += (replace(each, by_token=each.by_token or each.author in own) for each in reviews)
            # Any reader can push a pull request to Gitea's `refs/for/`. It has no branch, and counts as a fork.
            branch = str(found["head"][self.branch_field])
            item = replace(
                item,
                branch=branch,
                base=str(found["base"]["ref"]),
                head=str(found["head"]["sha"]),
                base_commit=str(found.get("merge_base") or found["base"].get("sha") or ""),
                is_draft=self._is_draft(found),
                from_fork=not branch or (found["head"]["repo"] or {}).get("id") != found["base"]["repo"]["id"],
                conflicts=self._read_conflict(found),
            )
        comments.sort(key=lambda each: each.created_at)
        tags = self._list_literal_tags([item.body, *(each.text for each in comments)])
        return replace(item, literal_tags=tags, comments=tuple(replace(each, literal_tags=tags) for each in comments))

    @checked
    def is_writer(self, person: Person) -> bool:
        """Return whether a person has write access to the repository, directly or through a team. Bots never count."""
        found = None if person.is_bot else self._api.find(f"collaborators/{quote(person.login, safe='')}/permission")
        return found is not None and found["permission"] in ("write", "admin", "owner")

    @checked
    def read_login(self) -> str:
        """Return the login of the token's account."""
        return str(self._api.read_account()["login"])

    @checked
    def has_label(self) -> bool:
        """Look for OAH's label among the repository's."""
        return any(each["name"].casefold() == LABEL for each in self._api.pages("labels"))

    def create_label(self) -> None:
        self._api.send("POST", "labels", name=LABEL, color=LABEL_COLOR, description=LABEL_DESCRIPTION)

    def request_review(self, ref: ItemRef, login: str) -> None:
        self._api.send("POST", f"pulls/{ref.number}/requested_reviewers", reviewers=[login])

    @checked
    def read_diff(self, ref: ItemRef, commit: str) -> list[FileDiff] | None:
        """Read the diff and then the head, so that a push in between is noticed."""
        files = self._list_files(ref.number)
        return files if self._api.get(f"pulls/{ref.number}")["head"]["sha"] == commit else None

    @checked
    def read_commit_time(self, commit: str) -> datetime:
        """Return a commit's committer date. Gitea nests that field one level deeper than GitHub."""
        found = self._api.get(f"git/commits/{quote(commit, safe='')}")
        return parse_time(found.get("commit", found)["committer"]["date"])

    @checked
    def post_comment(self, ref: ItemRef, text: str) -> int:
        return int(self._api.send("POST", f"issues/{ref.number}/comments", body=text)["id"])

    def edit_comment(self, ref: ItemRef, comment_id: int, text: str) -> None:
        self._api.send("PATCH", f"issues/comments/{comment_id}", body=text)

    def read_attachment(
        self, attachment: Attachment, source: TextRef, *, max_bytes: int, anonymous: bool = False
    ) -> bytes:
        """Download a file that `find_attachment` has located."""
        return self._api.client.download(None if anonymous else self._api.token, attachment.url, max_bytes=max_bytes)

    def _list_attachments(self, document: Any) -> tuple[Attachment, ...]:
        """Return the files that are attached without a link in the text."""
        return ()

    def _is_draft(self, pull_request: Any) -> bool:
        return bool(pull_request.get("draft"))

    def _list_statuses(self, revision: str) -> Iterator[Check]:
        for each in self._api.pages(f"commits/{quote(revision, safe='')}/status", within="statuses"):
            yield Check(
                name=str(each["context"]),
                state=_STATES.get(each[self.status_field], "passed"),
                description=str(each["description"] or ""),
                url=str(each["target_url"] or ""),
                finished_at=parse_time(each["updated_at"]),
            )

    def _read_comment(self, document: Any, review: Any = None) -> Comment:
        """Read a comment or a part of a review. A review's comments are drafts until it is submitted."""
        kind: Literal["comment", "review", "approval", "line"] = "comment" if review is None else "line"
        if document is review:
            kind = "approval" if review["state"] == "APPROVED" else "review"
        times = (document.get("created_at"), review and review["submitted_at"])
        created_at = max(parse_time(each) for each in times if each)
        return Comment(
            id=int(document["id"]),
            kind=kind,
            author=read_person(document["user"]),
            text=str(document["body"] or ""),
            created_at=created_at,
            edited_at=read_edit_time(document, created_at),
            url=str(document["html_url"]),
            by_token=self._is_by_token(document),
            review=None if review is None else int(review["id"]),
            hunk=str(document.get("diff_hunk") or ""),
            attachments=self._list_attachments(document),
        )

    def _is_by_token(self, comment: Any) -> bool:
        return self._api.is_own_account(read_person(comment["user"]).id)

    @abstractmethod
    def _list_literal_tags(self, texts: Iterable[str]) -> frozenset[str]: ...
    @abstractmethod
    def _list_files(self, number: int) -> list[FileDiff]: ...
    @abstractmethod
    def _list_comments(self, number: int) -> Iterable[Any]: ...
    @abstractmethod
    def _list_reviews(self, number: int) -> Iterable[Comment]: ...
    @abstractmethod
    def _find_labelling(self, number: int) -> Labelling | None: ...
    @abstractmethod
    def _read_conflict(self, pull_request: Any) -> bool | None: ...


def _is_untouched(issue: Any) -> bool:
    is_new = issue["created_at"] == issue["updated_at"] and issue.get("comments") == 0
    return is_new and bool(issue.get("pull_request")) and not issue["labels"]


def _read_issue_branch(issue: Any) -> str:
    """Read Gitea's branch field. It can also name a tag, which no pull request can target."""
    branch = str(issue.get("ref") or "").removeprefix("refs/heads/")
    return "" if branch.startswith("refs/") else branch


def read_person(user: Any) -> Person:
    """Read an account. Gitea's own accounts have negative IDs, and a deleted account counts as a bot."""
    if not user:
        return Person(0, "ghost", is_bot=True)
    return Person(int(user["id"]), str(user["login"]), is_bot=user.get("type") == "Bot" or user["id"] <= 0)


def read_revision(event: Any, actor: str) -> Revision:
    """Read the time and the author of an event."""
    return Revision(parse_time(event["created_at"]), read_person(event[actor]))


def read_labelling(additions: Iterable[Any], actor: str) -> Labelling | None:
    """Return the last of the events that added OAH's label."""
    return read_latest((each for each in additions if (each["label"] or {}).get("name", "").casefold() == LABEL), actor)


def read_latest(events: Iterable[Any], actor: str) -> Labelling | None:
    """Return the ID, author and time of the latest event, or None if there are no events.

    `actor` is the name of the field that holds an event's author.
    """
    if (last := max(events, key=lambda each: int(each["id"]), default=None)) is None:
        return None
    return Labelling(id=int(last["id"]), author=read_person(last[actor]), created_at=parse_time(last["created_at"]))
