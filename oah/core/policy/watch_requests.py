"""Find the requests in an issue or a pull request, and decide whose text reaches the agent.

A *writer* is a person who may instruct the agent. Only a writer's label, comment or review counts as a request.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from oah.core.model.forge import Comment, Item, Person, Revision
from oah.core.model.watch import Thread
from oah.core.parsing.forge_text import prose_lines, visible_text

_COMMAND = re.compile(r"^ {0,3}/oah(?:\s|$)", re.IGNORECASE | re.MULTILINE)
_MARKER = re.compile(r"<!-- oah:(?P<key>[\w.-]+)(?: (?P<digest>\w+))? -->")
_CLOCK_STEP = timedelta(seconds=1)
"""A forge can record a request and the update that it causes in consecutive seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A label or a comment that may ask for work. `key` is derived from the forge's ID."""

    key: str
    author: Person
    created_at: datetime
    url: str
    comment: Comment | None = None


def mark(key: str, text: str, digest: str = "") -> str:
    """Start a comment with the hidden marker that identifies it as OAH's."""
    return f"<!-- oah:{key}{f' {digest}' if digest else ''} -->\n{text}"


def find_own(item: Item, key: str) -> Comment | None:
    """Return OAH's comment with this key. Anybody can copy a marker, so the author must match too."""
    return next(
        (each for each in item.comments if each.by_token and (m := _MARKER.match(each.text)) and m["key"] == key), None
    )


def read_digest(comment: Comment) -> str | None:
    """Return the digest in a comment's marker."""
    found = _MARKER.match(comment.text)
    return found["digest"] if found else None


def list_candidates(item: Item, thread: Thread, since: datetime) -> list[Request]:
    """Return the unhandled events that are requests if a writer made them, oldest first.

    This only searches the raw text and parses no Markdown, so comments from outsiders cost little time.
    """
    if item.from_fork:
        return []
    reviews = {each.review for each in item.comments if each.review is not None and _COMMAND.search(each.text)}
    takes_reviews = thread.own and thread.is_live
    found = [
        Request(
            key=f"{each.kind}:{each.id}", author=each.author, created_at=each.created_at, url=each.url, comment=each
        )
        for each in item.comments
        if not _MARKER.match(each.text)
        and (_COMMAND.search(each.text) or each.review in reviews or (takes_reviews and _is_review(each)))
    ]
    if (label := item.labelling) is not None:
        found.append(Request(key=f"label:{label.id}", author=label.author, created_at=label.created_at, url=item.url))
    handled = set(thread.handled)
    fresh = (each for each in found if each.created_at >= since and each.key not in handled and not each.author.is_bot)
    return sorted(fresh, key=lambda each: each.created_at)


def accept(candidates: Sequence[Request], thread: Thread, writers: Collection[Person]) -> list[Request]:
    """Return the candidates that a writer made and whose visible text asks for work."""
    trusted = [each for each in candidates if each.author in writers]
    commands = [each.comment for each in trusted if each.comment and _has_command(each.comment)]
    reviews = {each.review for each in commands} - {None}

    def asks(comment: Comment) -> bool:
        is_review = comment.review in reviews or (thread.own and thread.is_live and _is_review(comment))
        return comment in commands or (is_review and bool(visible_text(comment.text)))

    return [each for each in trusted if each.comment is None or asks(each.comment)]


def has_explicit(requests: Sequence[Request]) -> bool:
    """Return whether any request is the label or a command, and not just a review."""
    return any(each.comment is None or _has_command(each.comment) for each in requests)


def list_context(item: Item, requests: Sequence[Request], writers: Collection[Person]) -> list[Comment]:
    """Return the writers' other comments, which a new session gets as background."""
    asked = [each.comment for each in requests]
    return [
        each
        for each in item.comments
        if each.author in writers and each not in asked and not _MARKER.match(each.text) and visible_text(each.text)
    ]


def is_listed(person: Person, users: Collection[str]) -> bool:
    """Return whether an explicit list names a person. Logins ignore case on every forge."""
    return person.login.casefold() in {each.casefold() for each in users}


def list_later_revisions(requests: Sequence[Request], revisions: Sequence[Revision]) -> list[Revision]:
    """Return the revisions that the last requester cannot have seen."""
    return [each for each in revisions if each.created_at > max(r.created_at for r in requests) + _CLOCK_STEP]


def _is_review(comment: Comment) -> bool:
    """Return whether a comment is review feedback. The summary of an approving review is not."""
    return comment.kind in ("review", "line")


def _has_command(comment: Comment) -> bool:
    return any(map(_COMMAND.match, prose_lines(comment.text)))
