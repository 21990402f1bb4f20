"""Find the requests in an issue or a pull request, and decide whose text reaches the agent.

A *writer* is a person who may instruct the agent. Only a writer's label, comment or review counts as a request.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Literal, cast

from oah.core.model.forges.forge import Comment, Item, Labelling, Person, Revision
from oah.core.model.forges.labels import MARKER_START
from oah.core.parsing.forge_text import prose_lines, visible_text
from oah.features.watches.model import Thread

_COMMAND = re.compile(r"^ {0,3}/oah(?:[\s,:]|$)", re.IGNORECASE | re.MULTILINE)
_PREFIX = r"(?:/oah|@[\w.-]+(?:\[bot\])?)"
"""Matches the start of a command: `/oah` or a mention.

A line that starts with a mention is matched against the commands only if it mentions OAH.
"""
_CONTROL = re.compile(
    rf"{_PREFIX}[\s,:]+(?:(stop|retry|yes|no)[.!\s]*$|(review|answer)(?:[\s,:.!]|$))", re.IGNORECASE | re.ASCII
)
_BASE = re.compile(rf"{_PREFIX}[\s,:]+base\s+`?([^\s`]{{1,255}}?)`?\.?", re.IGNORECASE | re.ASCII)
_RELEASE = re.compile(rf"{_PREFIX}[\s,:]+push\s+`?([0-9a-f]{{7,64}})`?\.?", re.IGNORECASE | re.ASCII)
_CODE_SPAN = re.compile(r"`+[^`]*`+")
_MARKER = re.compile(MARKER_START + r"(?P<key>[\w.-]+)(?: (?P<digest>\w+))? -->")
_CLOCK_STEP = timedelta(seconds=1)
"""The tolerance when deciding whether an edit came after a request.

A forge can record a request and the update that it causes in consecutive seconds.
"""
DESCRIPTION_KEY = "description"

Command = Literal["prompt", "stop", "retry", "yes", "no", "answer", "review"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A label, an assignment, a description or a comment that may ask for work. `key` has the forge's ID."""

    key: str
    author: Person
    created_at: datetime
    url: str
    comment: Comment | None = None

    @property
    def command(self) -> Command | None:
        """The comment's command. A label is a prompt, and a review without `/oah` has none."""
        return "prompt" if self.comment is None else read_command(self.comment)

    @property
    def base(self) -> str | None:
        """The branch of a line `/oah base BRANCH`. Such a comment is also a prompt."""
        lines = _list_command_lines(self.comment.text, self.comment) if self.comment else []
        return next((found[1] for found in map(_BASE.fullmatch, lines) if found), None)

    @property
    def released_commit(self) -> str | None:
        """The commit of a line `/oah push COMMIT`."""
        lines = _list_command_lines(self.comment.text, self.comment) if self.comment else []
        return next((found[1].lower() for found in map(_RELEASE.fullmatch, lines) if found), None)

    @property
    def is_label(self) -> bool:
        """Whether it is the label, whose removal stops the work."""
        return self.key.startswith("label:")

    @property
    def is_answer(self) -> bool:
        """Whether it has the form of an answer to a question."""
        return self.command in ("yes", "no", "answer")


def address(item: Item, login: str, assignment: Labelling | None, *, since: datetime) -> Item:
    """Return a copy of the item in which mentions of `login`, OAH's account, count as requests.

    An `assignment` to that account counts too. Mentions and assignments from before `since` do not count.
    """
    return replace(
        item,
        comments=tuple(replace(each, addressee=login) if each.created_at >= since else each for each in item.comments),
        addressee=login if item.created_at >= since else "",
        assignment=assignment if assignment and assignment.created_at >= since else None,
    )


def read_command(comment: Comment) -> Command | None:
    """Return a comment's first command. `stop` counts on any line."""
    found = (_CONTROL.match(each) for each in _list_command_lines(comment.text, comment))
    names = [(each[1] or each[2]).lower() if each else "prompt" for each in found]
    return "stop" if "stop" in names else cast(Command | None, next(iter(names), None))


def is_bare_command(comment: Comment) -> bool:
    """Return whether a comment has only its command, apart from polite words, and is not on a line of the diff."""
    words = re.findall(r"\w+", re.sub(_PREFIX, "", comment.text, count=1, flags=re.IGNORECASE).lower())
    return comment.kind != "line" and set(words[1:]) <= {"please", "again", "this", "it", "thanks"}


def read_answer(comment: Comment) -> str:
    """Return `yes`, `no`, or all the text after `/oah answer`."""
    line = _list_command_lines(comment.text, comment)[0]
    found = _CONTROL.match(line)
    assert found is not None
    if found[1]:
        return found[1]
    lines = visible_text(comment.text, comment.literal_tags).split("\n")
    is_command = (each.rstrip().endswith(line) and not each.lstrip().startswith(">") for each in lines)
    start = next((number for number, matches in enumerate(is_command, 1) if matches), 0)
    return "\n".join((line[found.end() :], *lines[start:])).strip()


def mark(key: str, text: str, digest: str = "") -> str:
    """Start a comment with the hidden marker that identifies it as OAH's."""
    return f"{MARKER_START}{key}{f' {digest}' if digest else ''} -->\n{text}"


def find_own(item: Item, key: str) -> Comment | None:
    """Return OAH's comment with this key."""
    return next((each for each in item.comments if read_own_key(each) == key), None)


def read_own_key(comment: Comment) -> str | None:
    """Return the key of one of OAH's comments. Anybody can copy a marker, so the author must match too."""
    found = _MARKER.match(comment.text)
    return found["key"] if found and comment.by_token else None


def read_digest(comment: Comment) -> str | None:
    """Return the digest in a comment's marker."""
    found = _MARKER.match(comment.text)
    return found["digest"] if found else None


def list_candidates(item: Item, thread: Thread, since: datetime) -> list[Request]:
    """Return the unhandled events that are requests if a writer made them, oldest first.

    This only searches the raw text and parses no Markdown, so comments from outsiders cost little time.
    """
    comments = [each for each in item.comments if not each.is_resolved]
    reviews = {each.review for each in comments if each.review is not None and _may_ask(each.text, each)}
    found = [
        Request(key=each.key, author=each.author, created_at=each.created_at, url=each.url, comment=each)
        for each in comments
        if not _MARKER.match(each.text)
        and (_may_ask(each.text, each) or each.review in reviews or (thread.takes_reviews and _is_review(each)))
    ]
    for kind, event in (("assignment", item.assignment), ("label", item.labelling)):
        if event is not None:
            key = f"{kind}:{event.id}"
            found.insert(0, Request(key=key, author=event.author, created_at=event.created_at, url=item.url))
    if _may_ask(item.body, item):
        found.append(Request(key=DESCRIPTION_KEY, author=item.author, created_at=item.created_at, url=item.url))
    handled = set(thread.handled)
    fresh = (each for each in found if each.created_at >= since and each.key not in handled and not each.author.is_bot)
    return sorted(fresh, key=lambda each: each.created_at)


def accept(candidates: Sequence[Request], item: Item, thread: Thread, writers: Collection[Person]) -> list[Request]:
    """Return the candidates that a writer made, whose visible text asks for work, and that OAH can serve."""
    trusted = [each for each in candidates if each.author in writers and find_obstacle(each, item) is None]
    reviews = {each.comment.review for each in trusted if each.comment and each.command == "prompt"} - {None}

    def is_feedback(comment: Comment) -> bool:
        is_for_oah = thread.takes_reviews and _is_review(comment) and not _answers_colleague(item, comment, writers)
        return (comment.review in reviews or is_for_oah) and bool(visible_text(comment.text, comment.literal_tags))

    return [each for each in trusted if each.command or (each.comment and is_feedback(each.comment))]


def find_obstacle(request: Request, item: Item) -> str | None:
    """Return the line that tells a writer why OAH cannot serve a request, if it cannot."""
    if item.from_fork:
        return "OAH does not work on pull requests from forks."
    if item.state != "open":
        return f"OAH did not start, because {item.ref} is {item.state}."
    if item.is_hidden_from_readers:
        return (
            "OAH does not work on a confidential issue in a project that is not private, because everybody who sees"
            " the project could read its branch and its merge request. Move the issue to a private fork."
        )
    if request.key == DESCRIPTION_KEY:
        return "OAH takes no commands from a description. Write `/oah` in a comment."
    if request.comment is None and not item.ref.is_issue:
        return "The label starts work only on an issue. Comment `/oah` with instructions, or `/oah review`."
    return None


def expects_response(request: Request, item: Item) -> bool:
    """Return whether the author of a candidate has addressed OAH."""
    return bool(_list_command_lines(item.body, item) if request.key == DESCRIPTION_KEY else request.command)


def has_explicit(requests: Sequence[Request]) -> bool:
    """Return whether any request is the label or a command, and not just a review."""
    return any(each.command for each in requests)


def list_discussion(item: Item, comment: Comment) -> list[Comment]:
    """Return the review thread that has a comment, or nothing for a comment outside the diff.

    Gitea identifies a thread only by its line. Another review on the line of a resolved thread starts a new one.
    """
    if not comment.discussion:
        return []
    found = [each for each in item.comments if each.discussion == comment.discussion]
    resolved = {each.review for each in found if each.is_resolved}
    return [each for each in found if (each.review in resolved) == (comment.review in resolved)]


def is_listed(person: Person, users: Collection[str]) -> bool:
    """Return whether an explicit list names a person. Logins ignore case on every forge."""
    return person.login.casefold() in {each.casefold() for each in users}


def list_later_revisions(asked_at: datetime, revisions: Sequence[Revision]) -> list[Revision]:
    """Return the revisions that the author of a request cannot have seen."""
    return [each for each in revisions if each.created_at > asked_at + _CLOCK_STEP]


def _is_review(comment: Comment) -> bool:
    """Return whether a comment is review feedback. The summary of an approving review is not."""
    return comment.kind in ("review", "line") or comment.is_summary


def _answers_colleague(item: Item, comment: Comment, writers: Collection[Person]) -> bool:
    """Return whether a comment directly follows another writer's in a review thread."""
    discussion = list_discussion(item, comment)
    if comment not in discussion[1:]:
        return False
    previous = discussion[discussion.index(comment) - 1]
    return previous.author in writers and previous.author != comment.author and read_own_key(previous) is None


def _may_ask(text: str, source: Comment | Item) -> bool:
    return bool(_COMMAND.search(text) or _find_mention(text, source.addressee))


def _find_mention(text: str, login: str) -> re.Match[str] | None:
    """Find a mention of a login, but not of a longer one, of a team or in an email address."""
    return re.search(rf"(?<![\w`/@.-])@{re.escape(login)}(?![\w/-]|\.\w)", text, re.IGNORECASE) if login else None


def _list_command_lines(text: str, source: Comment | Item) -> list[str]:
    """Return the lines that address OAH. A mention within a line is a plain request, whatever its words are."""
    if _MARKER.match(text) or not _may_ask(text, source):
        return []
    lines = []
    for line in prose_lines(text, source.literal_tags):
        mention = _find_mention(_CODE_SPAN.sub("`", line).strip(), source.addressee)
        if _COMMAND.match(line) or (mention and mention.start() == 0):
            lines.append(line.strip())
        elif mention:
            lines.append("/oah")
    return lines
