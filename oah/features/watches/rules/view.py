"""The input and the possible results of a decision about one issue or pull request."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from oah.core.model.changes.change import RepairRules
from oah.core.model.forges.forge import Check, Comment, Item, Person, Revision
from oah.core.model.forges.review import FileDiff, ReviewDraft, ReviewTally
from oah.core.model.ids import SessionId
from oah.features.watches.model import Note, Order, Proposal, ReviewTrigger, SessionFacts, Thread
from oah.features.watches.rules import requests as watch_requests
from oah.features.watches.rules.requests import Request

STATUS_KEY = "status"


@dataclass(frozen=True, slots=True, kw_only=True)
class ThreadView:
    """Everything that a decision depends on.

    Attributes:
        now: A time before the forge was read.
        since: When watching began.
        reviewer: The session of the thread's review.
        linked: The thread of an issue's pull request, or of a pull request's issue.
        proposal: An open session that works on the pull request's branch.
        writers: The people who may instruct the agent, among those who matter to the unhandled requests.
        revisions: The updates that may have changed the issue's text. Needed before a session starts.
        has_open_pull_request: Whether the issue's earlier pull request is open. Needed before a session starts.
        checks: The checks of the pull request's head. `base_checks` is needed only if one of them has failed.
        trigger: The watch's choice of automatic reviews.
        pushed_at: When the head commit was pushed. Needed for a pull request that is older than the trigger.
        diff: The changes of the head commit. Needed at the end of a review, and before an automatic one that follows.
        has_review_quota: Whether the forge's quota allows an automatic review to start.
        refused: The keys of the comments that the forge has refused in this poll, and that a later poll tries again.
        approvals: Whether a comment can approve a tool call.
    """

    thread: Thread
    item: Item
    now: datetime
    since: datetime
    session: SessionFacts = field(default_factory=SessionFacts)
    reviewer: SessionFacts = field(default_factory=SessionFacts)
    linked: Thread | None = None
    proposal: Proposal | None = None
    writers: frozenset[Person] = frozenset()
    revisions: Sequence[Revision] = ()
    has_open_pull_request: bool = False
    checks: Sequence[Check] = ()
    base_checks: Sequence[Check] = ()
    trigger: ReviewTrigger | None = None
    pushed_at: datetime | None = None
    diff: Sequence[FileDiff] | None = None
    has_review_quota: bool = True
    refused: frozenset[str] = frozenset()
    approvals: bool = False
    console_url: str = ""

    @property
    def requests(self) -> list[Request]:
        """The writers' unhandled requests, oldest first."""
        candidates = watch_requests.list_candidates(self.item, self.thread, self.since)
        return watch_requests.accept(candidates, self.item, self.thread, self.writers)

    @property
    def working(self) -> SessionFacts:
        """The session that has the thread's run."""
        return self.reviewer if self.thread.review else self.session

    @property
    def sibling(self) -> Thread | None:
        """The linked thread, if it has the same session."""
        linked = self.linked
        return linked if linked and linked.session_id and linked.session_id == self.thread.session_id else None

    @property
    def is_stopped(self) -> bool:
        """Whether no writer has asked for work since the last `/oah stop`, on the issue or on its pull request."""
        return self.thread.stopped_at not in (None, self.thread.lifted_stop, self.sibling and self.sibling.lifted_stop)


@dataclass(frozen=True, slots=True)
class Record:
    """Save the thread. If a review has just ended, `tally` has its statistics."""

    thread: Thread
    tally: ReviewTally | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Submit:
    """Queue a run and save the thread, which gets a new session if it has none.

    Attributes:
        causes: The keys of the events that the run handles.
        conflict: Whether the run must merge the base branch.
        continues: The pull request that a new session continues.
        base: The branch that a writer has chosen for an issue's work.
        is_review: Whether the run gets a session of its own, which publishes nothing.
        releases: The held commit that the run pushes, without a turn of the agent.
        change: The rules of the named change that has opened the pull request.
    """

    thread: Thread
    causes: tuple[str, ...]
    requests: Sequence[Request] = ()
    failures: Sequence[Check] = ()
    conflict: bool = False
    continues: int | None = None
    base: str | None = None
    is_review: bool = False
    releases: str | None = None
    change: RepairRules | None = None

    @property
    def is_automatic_review(self) -> bool:
        """Whether it is a review that nobody has requested."""
        return self.is_review and self.thread.has_automatic_run

    @property
    def is_retry(self) -> bool:
        """Whether a writer has asked to repeat unfinished work and to publish it."""
        return any(each.command == "retry" for each in self.requests)


@dataclass(frozen=True, slots=True)
class CloseSession:
    """Cancel the runs of a session, and close it."""

    session_id: SessionId


@dataclass(frozen=True, slots=True)
class Execute:
    """Carry out an order, and then save the thread without it."""

    order: Order
    thread: Thread


@dataclass(frozen=True, slots=True)
class RequestReview:
    """Ask `login` to review the pull request. Then save `thread`, in which that request is no longer pending."""

    login: str
    thread: Thread


@dataclass(frozen=True, slots=True)
class Resolve:
    """Resolve the review thread of a fixed finding. If the forge cannot do that, replace the comment with `text`.

    Then save `thread`, in which this action is no longer pending.
    """

    comment: Comment
    text: str
    thread: Thread


@dataclass(frozen=True, slots=True)
class Post:
    """Post a comment, as a `review` or in the `discussion` if the forge accepts that.

    The caller first saves the thread with a claim, which keeps other polls from posting for `POSTING_TIME`. It then
    posts the comment and clears the claim.
    """

    key: str
    text: str
    review: ReviewDraft | None = None
    discussion: str | None = None


@dataclass(frozen=True, slots=True)
class Edit:
    """Replace the text of a comment."""

    comment_id: int
    text: str
    key: str = STATUS_KEY


Action = Record | Submit | CloseSession | Execute | RequestReview | Resolve | Post | Edit


def digest(*parts: object) -> str:
    """Return a short, stable name for some values."""
    return hashlib.sha256("\0".join(map(str, parts)).encode(errors="replace")).hexdigest()[:24]


def respond(thread: Thread, causes: tuple[str, ...], text: str, kind: str = "declined") -> Record:
    """Return an action that queues the comment `text` instead of starting a run.

    `causes` has the keys of the events to mark as handled. `kind` is the prefix of the comment's key.
    """
    note = Note(f"{kind}-{digest(*causes)}", text)
    return Record(replace(thread, active=True, handled=thread.handled + causes, outbox=(*thread.outbox, note)))
