"""Follow a repository on GitHub."""

import html
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import batched
from typing import Any
from urllib.parse import unquote, urlsplit

from oah.adapters.forge.client import ForgeRefusal, parse_json
from oah.adapters.forge.projects.api import ProjectApi, checked, name_place, parse_time
from oah.adapters.forge.projects.github_checks import list_jobs
from oah.adapters.forge.projects.hub import HubProject, read_labelling, read_latest, read_revision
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
    Quota,
    Revision,
    TextRef,
)
from oah.core.model.forges.review import FileDiff, LineComment
from oah.errors import AgentError

_FILE = r"(?:assets/(?:\d+/)?(?P<image>[0-9a-f-]{36})|files/\d+/(?P<file>[\w%+-][\w%+.-]*))"
_OLD_IMAGE = re.compile(r"https://user-images\.githubusercontent\.com/\d+/(\w[\w.-]*)")
_SIGNED_IMAGES = ("https", "private-user-images.githubusercontent.com")
_IMAGE_SOURCE = re.compile(r'\ssrc="([^"]+)"')
_WITH_HTML = {"Accept": "application/vnd.github.full+json"}
_TEXT_PATHS = {
    "description": "issues/{item}",
    "comment": "issues/comments/{id}",
    "line": "pulls/comments/{id}",
    "review": "pulls/{item}/reviews/{id}",
    "approval": "pulls/{item}/reviews/{id}",
}
_LITERAL_TAGS = frozenset(("iframe", "noembed", "noframes", "plaintext", "script", "style", "textarea", "title", "xmp"))
"""The tags that the tag filter of GitHub Flavored Markdown escapes."""
_EDITS = """query($id: ID!) { node(id: $id) { ... on Issue {
  lastEditedAt
  userContentEdits(first: 100) { nodes { editedAt editor { login ... on User { databaseId } } } }
} } }"""
_SUMMARIES = """query($owner: String!, $name: String!) { repository(owner: $owner, name: $name) { %s } }
fragment summary on PullRequest {
  number headRefOid mergeable
  statusCheckRollup { contexts(first: 1) {
    checkRunCountsByState { state count }
    statusContextCountsByState { state count }
  } }
}"""
_THREADS = """query($owner: String!, $name: String!, $number: Int!, $after: String) {
  repository(owner: $owner, name: $name) { pullRequest(number: $number) { reviewThreads(first: 100, after: $after) {
    pageInfo { hasNextPage endCursor }
    nodes { id isResolved comments(first: 1) { nodes { fullDatabaseId } } }
  } } }
}"""
_RESOLVE = "mutation($id: ID!) { resolveReviewThread(input: {threadId: $id}) { clientMutationId } }"
_MAX_THREAD_PAGES = 20
_CONTENT_LIMITS = {"content_per_minute": (80, 60), "content_per_hour": (500, 3600)}
"""The requests that may create content, and the period in seconds. No header reports these limits."""
_SUMMARIES_PER_QUERY = 100
"""A query with this many costs one point of the hourly quota."""
_CONFLICTS = {"CONFLICTING": True, "MERGEABLE": False}


class GitHubProject(HubProject):
    """API client for one repository on GitHub. Implements `Project`.

    `app_id` and `app_slug` are set for the token of a GitHub App, which has no account.
    """

    status_field = "state"
    branch_field = "ref"

    def __init__(self, api: ProjectApi, app_id: str | None, app_slug: str) -> None:
        super().__init__(api)
        self._app_id = app_id
        self._app_slug = app_slug

    def list_quotas(self) -> list[Quota]:
        """Return the reported quotas, and what this process has left of the limits on creating content."""
        count = partial(self._api.client.count_creations, self._api.token, self._api.url)
        now = datetime.now(UTC)
        counted = (
            Quota(resource, limit, max(limit - count(seconds), 0), now + timedelta(seconds=seconds))
            for resource, (limit, seconds) in _CONTENT_LIMITS.items()
        )
        return [*super().list_quotas(), *counted]

    @checked
    def describe(self) -> ProjectInfo:
        """Describe the repository. Its document does not show the rights of an App."""
        found, now = self._api.read_repository()
        may_write = self._app_id is not None or bool(found.get("permissions", {}).get("push"))
        return ProjectInfo(id=str(found["id"]), now=now, may_write=may_write, sees_permissions=may_write)

    @checked
    def verify(self) -> None:
        """Raise AgentError unless the token can read the default branch's checks, which need separate permissions.

        An empty repository has no checks, and passes.
        """
        if self._app_id is None:
            self._api.read_account()
        try:
            self.list_checks(self._api.read_repository()[0]["default_branch"])
        except ForgeRefusal as error:
            if error.status not in (404, 409, 422):
                hint = "give the token read access to Actions and commit statuses"
                raise AgentError(error.message, hint=hint) from None

    @checked
    def summarize_pull_requests(self, numbers: Sequence[int]) -> dict[int, PullSummary]:
        """Return each pull request's head, checks and conflict state, using GraphQL.

        REST would cost more. A pull request's REST document embeds its repository, so every push changes its `ETag`.
        """
        owner, name = self._api.url.split("/")[-2:]
        summaries = {}
        for batch in batched(numbers, _SUMMARIES_PER_QUERY):
            fields = " ".join(f"p{each}: pullRequest(number: {each}) {{ ...summary }}" for each in batch)
            for each in self._query(_SUMMARIES % fields, {"owner": owner, "name": name})["repository"].values():
                checks = str(each["statusCheckRollup"])
                summaries[each["number"]] = PullSummary(each["headRefOid"], checks, _CONFLICTS.get(each["mergeable"]))
        return summaries

    @checked
    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the edits and the renames. Only the GraphQL API has the edits of the description."""
        found = self._query(_EDITS, {"id": self._api.get(f"issues/{item.ref.number}")["node_id"]})
        events = self._api.pages(f"issues/{item.ref.number}/events")
        renames = (read_revision(each, "actor") for each in events if each["event"] == "renamed")
        return [*_read_edits(found["node"]), *renames]

    def read_login(self) -> str:
        """Return the login of the token's account, or the name in the App's address."""
        return super().read_login() if self._app_id is None else self._app_slug

    @checked
    def find_assignment(self, ref: ItemRef, login: str) -> Labelling | None:
        """Return the latest assignment of an issue to `login`, from the issue's events.

        The author is read from the event's `assigner`, because its `actor` can be the assignee.
        """
        events = (each for each in self._api.pages(f"issues/{ref.number}/events") if each["event"] == "assigned")
        return read_latest((each for each in events if (each["assignee"] or {}).get("login") == login), "assigner")

    @checked
    def list_checks(self, revision: str) -> list[Check]:
        """Return the check runs and the commit statuses."""
        return [*list_jobs(self._api, revision), *self._list_statuses(revision)]

    def read_log(self, check: Check) -> str:
        """Return the log of a job of GitHub Actions."""
        return "" if check.job is None else self._api.read_log(f"actions/jobs/{check.job}/logs")

    def find_attachment(self, link: str) -> Attachment | None:
        """Recognise an upload. An image has a random address, but other files are numbered."""
        if old := _OLD_IMAGE.fullmatch(link):
            return Attachment(link, old[1])
        site = self._api.page.rsplit("/", 2)[0]
        found = re.fullmatch(rf"(?:{re.escape(site)}/user-attachments|{re.escape(self._api.page)})/{_FILE}", link)
        if found is None or re.search(r"/|^\.", name := unquote(found["image"] or found["file"])):
            return None
        return Attachment(link, name, is_guessable=not found["image"])

    def read_attachment(
        self, attachment: Attachment, source: TextRef, *, max_bytes: int, anonymous: bool = False
    ) -> bytes:
        """Download a file. Older images are on a public host, which gets no token.

        A private repository's files are refused to some kinds of token. An image then has a signed address instead.
        """
        is_public = bool(_OLD_IMAGE.fullmatch(attachment.url))
        try:
            return super().read_attachment(attachment, source, max_bytes=max_bytes, anonymous=anonymous or is_public)
        except AgentError:
            address = None if is_public or attachment.is_guessable else self._find_signed_image(attachment, source)
            if address is None:
                raise
        return self._api.client.download(None, address, max_bytes=max_bytes)

    def post_review(self, ref: ItemRef, commit: str, summary: str, comments: Sequence[LineComment]) -> bool:
        """Submit a review. One comment outside the diff would make GitHub refuse it."""
        review = {"event": "COMMENT", "commit_id": commit, "body": summary}
        return self._api.offer(
            f"pulls/{ref.number}/reviews", {**review, "comments": [*map(_describe_comment, comments)]}
        )

    @checked
    def read_push_time(self, item: Item) -> datetime | None:
        """Return when a pull request's head was pushed, from its branch's latest activity."""
        activity = self._api.get("activity", ref=f"refs/heads/{item.branch}")
        return next((parse_time(each["timestamp"]) for each in activity if each["after"] == item.head), None)

    def post_in_discussion(self, ref: ItemRef, discussion: str, text: str) -> bool:
        """Reply to the first comment of a review thread."""
        return self._api.offer(f"pulls/{ref.number}/comments/{discussion}/replies", {"body": text})

    @checked
    def list_resolved(self, ref: ItemRef) -> set[str]:
        """Return the resolved review threads, which only the GraphQL API reports."""
        return {discussion for discussion, thread in self._list_threads(ref) if thread["isResolved"]}

    @checked
    def resolve_discussion(self, ref: ItemRef, comment: Comment, text: str) -> None:
        """Resolve the review thread that contains `comment`, after looking up the thread's GraphQL ID."""
        thread = next((each for name, each in self._list_threads(ref) if name == comment.discussion), None)
        if thread is not None and not thread["isResolved"]:
            self._query(_RESOLVE, {"id": thread["id"]})

    def _list_threads(self, ref: ItemRef) -> Iterator[tuple[str, Any]]:
        """Yield each review thread with the ID of its first comment."""
        owner, name = self._api.url.split("/")[-2:]
        variables: dict[str, object] = {"owner": owner, "name": name, "number": ref.number, "after": None}
        for _ in range(_MAX_THREAD_PAGES):
            page = self._query(_THREADS, variables)["repository"]["pullRequest"]["reviewThreads"]
            for thread in page["nodes"]:
                yield from ((str(first["fullDatabaseId"]), thread) for first in thread["comments"]["nodes"])
            if not page["pageInfo"]["hasNextPage"]:
                return
            variables["after"] = page["pageInfo"]["endCursor"]

    def _query(self, query: str, variables: Mapping[str, object]) -> Any:
        url = f"{self._api.root.removesuffix('/v3')}/graphql"
        found = self._api.client.call(self._api.token, "POST", url, {"query": query, "variables": variables})
        if errors := found.get("errors"):
            raise AgentError(
                f"GitHub refused a query about {self._api.page}: {errors!s:.300}", code="pull_request_failed"
            )
        return found["data"]

    def _find_signed_image(self, image: Attachment, source: TextRef) -> str | None:
        """Return an image's signed URL from the rendered HTML of `source`, the text that embeds the image.

        Returns None if no such URL is found. The HTML is never cached, because the URL expires within minutes.
        """
        kind, _, number = source.key.partition(":")
        url = f"{self._api.url}/{_TEXT_PATHS[kind].format(item=source.item.number, id=number)}"
        try:
            response = self._api.client.send(self._api.token, "GET", url, headers=_WITH_HTML)
            page = parse_json(url, response.body)["body_html"]
            addresses = [urlsplit(html.unescape(each)) for each in _IMAGE_SOURCE.findall(page)]
        except AgentError, LookupError, TypeError, ValueError:
            return None
        origins = (_SIGNED_IMAGES, urlsplit(self._api.page)[:2])
        signed = (each for each in addresses if each[:2] in origins and each.query)
        return next((each.geturl() for each in signed if image.name in each.path), None)

    def _is_by_token(self, comment: Any) -> bool:
        if self._app_id is None:
            return super()._is_by_token(comment)
        app = comment.get("performed_via_github_app") or {}
        return self._app_id in (str(app.get("id")), app.get("client_id"))

    def _list_literal_tags(self, texts: Iterable[str]) -> frozenset[str]:
        return _LITERAL_TAGS

    def _list_files(self, number: int) -> list[FileDiff]:
        return [
            FileDiff(
                str(each["filename"]), str(each.get("previous_filename") or each["filename"]), each.get("patch", "")
            )
            for each in self._api.pages(f"pulls/{number}/files")
        ]

    def _list_comments(self, number: int) -> Iterable[Any]:
        return self._api.pages(f"issues/{number}/comments")

    def _list_reviews(self, number: int) -> Iterator[Comment]:
        reviews = {each["id"]: each for each in self._api.pages(f"pulls/{number}/reviews") if each.get("submitted_at")}
        reviews |= self._restore_dismissed(number, reviews.values())
        yield from (self._read_comment(each, each) for each in reviews.values())
        for each in self._api.pages(f"pulls/{number}/comments") if reviews else ():
            if review := reviews.get(each["pull_request_review_id"]):
                discussion = str(int(each.get("in_reply_to_id") or each["id"]))
                yield replace(self._read_comment(each, review), place=_read_place(each), discussion=discussion)

    def _restore_dismissed(self, number: int, reviews: Iterable[Any]) -> dict[int, Any]:
        """Return the dismissed reviews with their earlier state, so that an approval does not become a request.

        A branch rule can dismiss approvals at every push, including OAH's own. That withdraws none of their text.
        """
        dismissed = [each for each in reviews if each["state"] == "DISMISSED"]
        events = self._api.pages(f"issues/{number}/events") if dismissed else ()
        dismissals = (each["dismissed_review"] for each in events if each["event"] == "review_dismissed")
        states = {each["review_id"]: each["state"].upper() for each in dismissals}
        return {each["id"]: each | {"state": states.get(each["id"], "APPROVED")} for each in dismissed}

    def _find_labelling(self, number: int) -> Labelling | None:
        events = self._api.pages(f"issues/{number}/events")
        return read_labelling((each for each in events if each["event"] == "labeled"), "actor")

    def _read_conflict(self, pull_request: Any) -> bool | None:
        return None if pull_request["mergeable"] is None else not pull_request["mergeable"]


def _describe_comment(comment: LineComment) -> dict[str, object]:
    side, numbers = "LEFT" if comment.is_old else "RIGHT", comment.numbers
    start = {"start_line": numbers[0], "start_side": side} if len(numbers) > 1 else {}
    text = comment.write("suggestion")
    return {"path": comment.path, "line": numbers[-1], "side": side, "body": text, **start}


def _read_edits(issue: Any) -> list[Revision]:
    """Return the edits of an issue's description from a GraphQL response.

    An editor without a `databaseId` is not a person, and counts as unknown. The last edit is included even if the
    history omits it.
    """
    edits = []
    for each in filter(None, (issue["userContentEdits"] or {}).get("nodes") or ()):
        user = each["editor"] or {}
        editor = Person(int(user["databaseId"]), str(user["login"])) if user.get("databaseId") else None
        edits.append(Revision(parse_time(each["editedAt"]), editor))
    last = parse_time(issue["lastEditedAt"]) if issue["lastEditedAt"] else None
    return edits if last is None or any(each.created_at >= last for each in edits) else [*edits, Revision(last, None)]


def _read_place(comment: Any) -> str | None:
    """Name the file and lines of a review comment. If those lines have changed since, use their original numbers."""
    prefix = "" if comment.get("line") else "original_"
    line = None if comment.get("subject_type") == "file" else comment.get(f"{prefix}line")
    start = comment.get(f"{prefix}start_line")
    place = name_place(comment["path"], line, start=start, is_old=comment.get("side") == "LEFT")
    return f"{place} in an earlier commit" if prefix and line else place
