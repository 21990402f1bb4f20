"""Read the reviews and comments of a pull request.

Anybody can comment in a public repository, and an agent may act on what it reads. So only the comments of people whom
the forge marks as the repository's members or official reviewers are read there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from oah.core.model.repositories.branches import ReviewComment

_MAX_GITEA_REVIEWS = 20
_MEMBERS = ("OWNER", "MEMBER", "COLLABORATOR")


@dataclass(frozen=True, slots=True)
class Source:
    """Reads a document, or all entries of a list, at a path below the repository's API."""

    get: Callable[[str], Any]
    pages: Callable[[str], Iterator[Any]]


def read_github(api: Source, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the comments, reviews and comments on lines of a pull request on GitHub."""
    for path in (f"issues/{number}/comments", f"pulls/{number}/reviews", f"pulls/{number}/comments"):
        for each in api.pages(path):
            if (is_private or each.get("author_association") in _MEMBERS) and each.get("state") != "PENDING":
                yield _describe(each, each.get("path"), each.get("line") or each.get("original_line"))


def read_gitea(api: Source, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the comments, reviews and unresolved line comments of a pull request on Gitea.

    Gitea does not divide comments into pages.
    """
    if is_private:
        yield from map(_describe, api.get(f"issues/{number}/comments"))
    reviews = [each for each in api.pages(f"pulls/{number}/reviews") if is_private or each["official"]]
    for review in [each for each in reviews if each["state"] != "PENDING"][-_MAX_GITEA_REVIEWS:]:
        yield _describe(review)
        for each in api.get(f"pulls/{number}/reviews/{int(review['id'])}/comments") if review["comments_count"] else ():
            if not each.get("resolver"):
                yield _describe(each, each["path"], each["position"] or each["original_position"])


def read_gitlab(api: Source, number: str, *, is_private: bool) -> Iterator[ReviewComment]:
    """Yield the unresolved notes of a merge request. GitLab does not mark those of members."""
    for each in api.pages(f"merge_requests/{number}/notes") if is_private else ():
        if not (each["system"] or each.get("resolved") or each.get("internal")):
            position = each.get("position") or {}
            yield _describe(each, position.get("new_path"), position.get("new_line"))


def _describe(document: Any, path: str | None = None, line: int | None = None) -> ReviewComment:
    user = document.get("user") or document.get("author") or {}
    return ReviewComment(
        author=str(user.get("login") or user.get("username") or "unknown"),
        written_at=str(document.get("submitted_at") or document.get("created_at") or ""),
        text=str(document.get("body") or ""),
        place=f"{path}:{line}" if path and line else path,
    )
