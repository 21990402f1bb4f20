"""Read the reviews and comments of a pull request.

Anybody can comment in a public repository, and an agent may act on what it reads. So only the comments of people whom
the forge marks as the repository's members or official reviewers are read there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from oah.core.model.branches import ReviewComment

_PAGE_SIZE = 50
_MAX_PAGES = 10
_MAX_GITEA_REVIEWS = 20
_MEMBERS = ("OWNER", "MEMBER", "COLLABORATOR")

Get = Callable[[str], Any]
"""Returns the document at a path below the repository's API."""


def read_github(get: Get, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the comments, reviews and comments on lines of a pull request on GitHub."""
    for path in (f"issues/{number}/comments", f"pulls/{number}/reviews", f"pulls/{number}/comments"):
        for each in _list(get, path):
            if (is_private or each.get("author_association") in _MEMBERS) and each.get("state") != "PENDING":
                yield _describe(each, each.get("path"), each.get("line") or each.get("original_line"))


def read_gitea(get: Get, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the same from Gitea, without resolved comments. Gitea does not divide comments into pages."""
    if is_private:
        yield from map(_describe, get(f"issues/{number}/comments"))
    reviews = [each for each in _list(get, f"pulls/{number}/reviews") if is_private or each["official"]]
    for review in [each for each in reviews if each["state"] != "PENDING"][-_MAX_GITEA_REVIEWS:]:
        yield _describe(review)
        for each in get(f"pulls/{number}/reviews/{int(review['id'])}/comments") if review["comments_count"] else ():
            if not each.get("resolver"):
                yield _describe(each, each["path"], each["position"] or each["original_position"])


def read_gitlab(get: Get, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the unresolved notes of a merge request. GitLab does not mark those of members."""
    for each in _list(get, f"merge_requests/{number}/notes") if is_private else ():
        if not (each["system"] or each.get("resolved") or each.get("internal")):
            position = each.get("position") or {}
            yield _describe(each, position.get("new_path"), position.get("new_line"))


def _list(get: Get, path: str) -> Iterator[Any]:
    for page in range(1, _MAX_PAGES + 1):
        found = get(f"{path}?page={page}&per_page={_PAGE_SIZE}&limit={_PAGE_SIZE}")
        yield from found
        if len(found) < _PAGE_SIZE:
            return


def _describe(document: Any, path: str | None = None, line: int | None = None) -> ReviewComment:
    user = document.get("user") or document.get("author") or {}
    return ReviewComment(
        author=str(user.get("login") or user.get("username") or "unknown"),
        written_at=str(document.get("submitted_at") or document.get("created_at") or ""),
        text=str(document.get("body") or ""),
        place=f"{path}:{line}" if path and line else path,
    )
