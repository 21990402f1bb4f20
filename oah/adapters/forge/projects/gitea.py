"""Follow a repository on Gitea or Forgejo."""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from oah.adapters.forge.client import ForgeRefusal
from oah.adapters.forge.projects.api import checked, name_place, parse_time
from oah.adapters.forge.projects.hub import HubProject, read_labelling, read_latest, read_person, read_revision
from oah.core.model.forges.forge import (
    Attachment,
    Check,
    Comment,
    Item,
    ItemRef,
    Labelling,
    Person,
    ProjectInfo,
    PullSummary,
    Revision,
)
from oah.core.model.forges.labels import LABEL, MARKER_START
from oah.core.model.forges.review import FileDiff, LineComment
from oah.core.parsing.patch import split_patch
from oah.errors import AgentError

_SUBMITTED = ("APPROVED", "COMMENT", "REQUEST_CHANGES")
_DRAFT_PREFIXES = ("wip:", "[wip]")
_CLOCK_STEP = timedelta(seconds=1)
_JOB_PAGE = re.compile(r"/actions/runs/[0-9]+/jobs/[0-9]+\Z")
_LOG_START = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T")
_LITERAL_TAGS = frozenset(("?", "head", "html", "script", "style"))
_LITERAL_TAG = re.compile(f"</?(?:{'|'.join(map(re.escape, _LITERAL_TAGS))})", re.IGNORECASE)
_LITERAL_SINCE = (25, 5)
"""The oldest release of Gitea 1 that is known to show `_LITERAL_TAGS` as text.

Older ones hide the text after `<style>`.
"""
_VERSION = re.compile(r"1\.([0-9]{1,4})\.([0-9]{1,4})")


class GiteaProject(HubProject):
    """API client for one repository on Gitea or Forgejo. Implements `Project`."""

    status_field = "status"
    branch_field = "label"

    @checked
    def describe(self) -> ProjectInfo:
        """Describe the repository. Only its administrators can read other people's permissions."""
        found, now = self._api.read_repository()
        rights = found["permissions"]
        return ProjectInfo(
            id=str(found["id"]), now=now, may_write=bool(rights["push"]), sees_permissions=bool(rights["admin"])
        )

    def verify(self) -> None:
        """Read the token's account, which needs a scope of its own."""
        self._api.read_account()

    @checked
    def summarize_pull_requests(self, numbers: Sequence[int]) -> dict[int, PullSummary]:
        """List the open pull requests. Gitea has no list of checks for several commits, but also no quota."""
        summaries = {}
        for each in self._api.pages("pulls", state="open"):
            if each["number"] in numbers:
                head = str(each["head"]["sha"])
                checks = sorted((check.name, check.state) for check in self._list_statuses(head))
                summaries[each["number"]] = PullSummary(head, str(checks), self._read_conflict(each))
        return summaries

    @checked
    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the renames and the last update of any kind, because the API does not show edits of the description.

        That update is attributed to the author of the last event if their times match.
        """
        updated_at = parse_time(self._api.get(f"issues/{item.ref.number}")["updated_at"])
        events = sorted(self._api.pages(f"issues/{item.ref.number}/timeline"), key=lambda each: int(each["id"]))
        last = read_revision(events[-1], "user") if events else None
        editor = last.editor if last and abs(updated_at - last.created_at) <= _CLOCK_STEP else None
        renames = (read_revision(each, "user") for each in events if each["type"] == "change_title")
        return [*renames, Revision(updated_at, editor)]

    @checked
    def list_official_reviewers(self, ref: ItemRef) -> set[Person]:
        """Return the people whose review of a pull request counts for its merge. Any token can read that."""
        reviews = self._api.pages(f"pulls/{ref.number}/reviews")
        return {read_person(each["user"]) for each in reviews if each.get("official")}

    @checked
    def find_assignment(self, ref: ItemRef, login: str) -> Labelling | None:
        """Return the latest assignment of an issue to `login`, from the issue's timeline."""
        events = (each for each in self._api.pages(f"issues/{ref.number}/timeline") if each["type"] == "assignees")
        additions = (each for each in events if not each["removed_assignee"])
        return read_latest((each for each in additions if (each["assignee"] or {}).get("login") == login), "user")

    @checked
    def has_label(self) -> bool:
        """Return whether OAH's label exists in the repository, or in its organisation if the token may read that."""
        if super().has_label():
            return True
        with contextlib.suppress(ForgeRefusal):
            labels = self._api.pages(f"/orgs/{self._api.url.split('/')[-2]}/labels")
            return any(each["name"].casefold() == LABEL for each in labels)
        return False

    @checked
    def list_checks(self, revision: str) -> list[Check]:
        """Return the commit statuses, through which Gitea Actions report too."""
        return [replace(each, revision=revision) for each in self._list_statuses(revision)]

    def read_log(self, check: Check) -> str:
        """Return the log of a job of Gitea Actions, whose status has only the address of the job's page.

        Only the repository's owners can list its jobs. The page needs no token, but only a public repository shows it.
        """
        page = _JOB_PAGE.search(check.url)
        if page is None:
            return ""
        with contextlib.suppress(AgentError):
            if (job := self._find_job(check)) is not None:
                return self._api.read_log(f"actions/jobs/{job}/logs")
        log = self._api.read_public_log(f"{page[0]}/logs")
        return log if _LOG_START.match(log) else ""  # The site may have answered with its sign-in form.

    @checked
    def _find_job(self, check: Check) -> int | None:
        for run in self._api.pages("actions/runs", within="workflow_runs", head_sha=check.revision):
            for job in self._api.pages(f"actions/runs/{int(run['id'])}/jobs", within="jobs"):
                if job["html_url"].endswith(check.url):
                    return int(job["id"])
        return None

    def find_attachment(self, link: str) -> Attachment | None:
        """Recognise an upload, whose link can be relative to the site or to the repository."""
        site = self._api.root.removesuffix("/api/v1")
        found = re.fullmatch(rf"(?:{re.escape(site)})?(?:/[\w.-]+)*/?attachments/([0-9a-f-]{{36}})", link)
        return None if found is None else Attachment(f"{site}/attachments/{found[1]}", found[1])

    def post_review(self, ref: ItemRef, commit: str, summary: str, comments: Sequence[LineComment]) -> bool:
        """Submit a review. Gitea counts the lines in the current head, whatever commit the review names."""
        described = [*map(_describe_comment, comments)]
        return self._submit_review(ref, {"commit_id": commit, "body": summary, "comments": described})

    def post_in_discussion(self, ref: ItemRef, discussion: str, text: str) -> bool:
        """Comment on the same line, because Gitea shows the comments on one line as a thread.

        The timeline shows each reply as a review of its own.
        """
        new, old, path = discussion.split(":", 2)
        comment = {"path": path, "new_position": int(new), "old_position": int(old), "body": text}
        return self._submit_review(ref, {"comments": [comment]})

    def list_resolved(self, ref: ItemRef) -> set[str]:
        """Return an empty set, because `read_item` already marks each resolved comment."""
        return set()

    def resolve_discussion(self, ref: ItemRef, comment: Comment, text: str) -> None:
        """Resolve the thread, or edit the comment if the server is older than Gitea 1.26."""
        try:
            self._api.send_without_reply("POST", f"pulls/comments/{comment.id}/resolve")
        except ForgeRefusal as error:
            if error.status not in (404, 405):
                raise
            self._api.send_without_reply("PATCH", f"issues/comments/{comment.id}", {"body": text})

    @checked
    def read_push_time(self, item: Item) -> datetime | None:
        """Return the time of a pull request's last push, from its timeline."""
        events = self._api.pages(f"issues/{item.ref.number}/timeline")
        return max((parse_time(each["created_at"]) for each in events if each["type"] == "pull_push"), default=None)

    @checked
    def _submit_review(self, ref: ItemRef, review: dict[str, object]) -> bool:
        """Submit a review, and return whether Gitea accepted it.

        Submitting also publishes the account's pending review. Nothing is therefore submitted while a person has drafts
        under that account.
        """
        path = f"pulls/{ref.number}/reviews"
        if not self._delete_own_drafts(path):
            return False
        try:
            if self._api.offer(path, {"event": "COMMENT", **review}):
                return True
        except ForgeRefusal as error:
            if error.status != 500:  # That is Gitea's answer to a line that it cannot place.
                raise
        self._delete_own_drafts(path)
        return False

    def _delete_own_drafts(self, path: str) -> bool:
        """Delete the pending review that a failed submission by OAH has left.

        Returns False if the token's account has a pending review with text that OAH did not write. That review is kept.
        """
        for review in [each for each in self._api.pages(path) if each["state"] == "PENDING"]:
            if (review["user"] or {}).get("id") != self._api.read_account()["id"]:
                continue
            drafts = self._api.get(f"{path}/{int(review['id'])}/comments") or ()
            if review["body"] or not all(each["body"].startswith(MARKER_START) for each in drafts):
                return False
            self._api.send_without_reply("DELETE", f"{path}/{int(review['id'])}")
        return True

    def _list_attachments(self, document: Any) -> tuple[Attachment, ...]:
        return tuple(
            replace(found, name=str(each["name"]))
            for each in document.get("assets") or ()
            if (found := self.find_attachment(f"/attachments/{each['uuid']}"))
        )

    def _list_literal_tags(self, texts: Iterable[str]) -> frozenset[str]:
        """Return the HTML tags that this server shows as text, which depend on its version.

        The version is read only if one of the texts has such a tag. Forgejo gets an empty set, because its versions are
        lower or do not start with 1.
        """
        if not any(map(_LITERAL_TAG.search, texts)):
            return frozenset()
        found = _VERSION.match((self._api.find("/version") or {}).get("version", ""))
        return _LITERAL_TAGS if found and (int(found[1]), int(found[2])) >= _LITERAL_SINCE else frozenset()

    def _list_files(self, number: int) -> list[FileDiff]:
        files = split_patch(self._api.read_file(f"pulls/{number}.diff"))
        return [FileDiff(each.path, each.old_path or each.path, each.text.decode(errors="replace")) for each in files]

    def _list_comments(self, number: int) -> Iterable[Any]:
        return list(self._api.get(f"issues/{number}/comments") or ())

    def _list_reviews(self, number: int) -> Iterator[Comment]:
        for review in self._api.pages(f"pulls/{number}/reviews"):
            if review["state"] not in _SUBMITTED:
                continue
            yield self._read_comment(review, review)
            path = f"pulls/{number}/reviews/{int(review['id'])}/comments"
            for each in self._api.get(path) if review["comments_count"] else ():
                new = int(each["position"])
                old = int(each["original_position"])
                yield replace(
                    self._read_comment(each, review),
                    place=name_place(each["path"], new or old, is_old=not new),
                    discussion=f"{new}:{old}:{each['path']}",
                    is_resolved=bool(each.get("resolver")),
                )

    def _find_labelling(self, number: int) -> Labelling | None:
        events = self._api.pages(f"issues/{number}/timeline")
        return read_labelling((each for each in events if each["type"] == "label" and each["body"] == "1"), "user")

    def _read_conflict(self, pull_request: Any) -> bool | None:
        """Return whether a pull request has a conflict. For a draft, which is never mergeable, return None."""
        if pull_request["mergeable"]:
            return False
        return None if self._is_draft(pull_request) else True

    def _is_draft(self, pull_request: Any) -> bool:
        return super()._is_draft(pull_request) or pull_request["title"].casefold().startswith(_DRAFT_PREFIXES)


def _describe_comment(comment: LineComment) -> dict[str, object]:
    """Describe a comment on its last line. Gitea has no ranges, and shows a suggestion as plain code."""
    position = "old_position" if comment.is_old else "new_position"
    return {"path": comment.path, position: comment.numbers[-1], "body": comment.write("suggestion")}
