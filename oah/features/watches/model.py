"""Watched repositories, and OAH's record of each issue and pull request in them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from oah.core.model.changes.change import RepairRules
from oah.core.model.forges.forge import Attachment, ItemKind, ItemRef
from oah.core.model.forges.review import ReviewDraft
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.repositories.repository import HeldCommit
from oah.core.model.runs.question import Question
from oah.core.model.runs.run import RunStatus

MAX_AUTOMATIC_TURNS = 3
"""The runs for checks and conflicts that may follow each other without a writer's request."""
MERGED = "the pull request was merged"
CLOSED = "the pull request was closed"
REOPENED = "the pull request was closed and reopened"
REBASED = "the base branch was changed"
"""These four values of `Thread.ended` affect later decisions."""


@dataclass(frozen=True, slots=True)
class ReviewTrigger:
    """The event that starts a review without a request, and the forge's time from which it does."""

    event: Literal["opened", "pushed"]
    since: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Watch:
    """A stored repository that the leader polls.

    Attributes:
        project: Identifies the repository on its forge, also after a rename.
        session: Session fields that override the workspace's defaults.
        run: The limits of each run.
        approvals: Whether a comment can approve a tool call.
        users: The only logins that may instruct the agent. If empty, the forge's writers may.
        mentions_since: The forge's time from which a mention or an assignment is a request, if it is one.
        reviews: None if a pull request is reviewed only on request.
        since: The forge's time when watching began. Earlier events are ignored.
        cursor: The forge's time of the newest update that was handled.
        woken: Whether a webhook that names no item has arrived since the last poll began.
    """

    id: str
    workspace_id: WorkspaceId
    name: str
    project: str
    session: Mapping[str, Any] = field(default_factory=dict)
    run: Mapping[str, Any] = field(default_factory=dict)
    approvals: bool = False
    users: tuple[str, ...] = ()
    webhook_secret: str | None = None
    mentions_since: datetime | None = None
    reviews: ReviewTrigger | None = None
    since: datetime
    cursor: datetime
    polled_at: datetime | None = None
    woken: bool = False
    error: str | None = None

    @property
    def forge(self) -> str:
        """The origin of the repository's forge."""
        return self.project.partition("#")[0]


@dataclass(frozen=True, slots=True)
class Note:
    """A comment to post. `key` goes into its hidden marker, by which a later poll finds it.

    The `text` of a review has all of it, because earlier releases do not read `review`.
    """

    key: str
    text: str
    review: ReviewDraft | None = None
    discussion: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """An issue's text, which a writer accepted by asking for work at `asked_at`."""

    title: str
    body: str
    attachments: tuple[Attachment, ...]
    asked_at: datetime = field(compare=False)


@dataclass(frozen=True, slots=True)
class Unfinished:
    """The keys of the events that `/oah retry` repeats. `undelivered` means a failure before the agent's turn."""

    causes: tuple[str, ...]
    state: Literal["running", "undelivered", "failed", "stopped"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """A writer's order to cancel a run, or to answer its question with the number `question`."""

    run_id: RunId
    by: str
    question: int | None = None
    answer: str = ""


@dataclass(frozen=True, slots=True)
class Review:
    """The separate session of a review, and the commit that it reviews."""

    session_id: SessionId
    commit: str


@dataclass(frozen=True, slots=True)
class AutomaticReview:
    """The latest commit for which a review without a request was considered, and when OAH first saw it.

    A `withdrawn` review is being cancelled, and is due again afterwards. `done` includes a commit that needs none.
    `base` was the pull request's target, with which its changes differ too.
    """

    commit: str
    state: Literal["due", "running", "withdrawn", "done"]
    seen_at: datetime
    base: str = ""


@dataclass(frozen=True, slots=True)
class PastReviews:
    """A pull request's finished reviews.

    Attributes:
        session_id: The last one's session.
        commit: The last commit whose review has completed. `changes` is a digest of its diff, if that is known.
        base: The pull request's target during that review.
        fixed: The IDs of the findings' comments that a later review has found to be fixed.
    """

    session_id: SessionId
    commit: str | None
    usage: Usage
    changes: str | None = None
    fixed: tuple[int, ...] = ()
    base: str = ""


@dataclass(frozen=True, slots=True)
class Seen:
    """The state that the last read of an item has covered.

    Attributes:
        local_state: A digest of the session and the linked thread, or None if the thread was new.
        head: A pull request's head commit, and `base` its target. A webhook names these instead of the item.
        summary: A digest of the survey's result, if a survey has caused the read.
    """

    local_state: str | None
    head: str
    base: str
    summary: str | None


@dataclass(frozen=True, slots=True)
class SessionSummary:
    """A cheap description of a session, which changes whenever anything happens in it."""

    state: str
    last_event: int
    is_busy: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """OAH's record of one issue or pull request. An issue and its pull request share a session.

    Attributes:
        version: The number of times that it was saved. Each save compares it.
        active: Whether OAH follows its session, even if the forge reports no update.
        created: Whether watching created the session, and so must close it.
        own: Whether OAH opened the pull request, so that reviews, checks and conflicts start runs.
        labelled: Whether the label started work, so that its removal stops the work.
        ended: Why OAH no longer follows it.
        linked: The number of an issue's pull request, or of a pull request's issue. It outlives the session.
        base: The branch of a writer's last `/oah base` on an issue. It outlives the session too.
        handled: The keys of the events that were acted on or dismissed.
        stopped_at: The forge's time of the last `/oah stop`.
        lifted_stop: The value of `stopped_at` when a writer last asked for work.
        run_id: The run whose result is not yet in the outbox.
        omissions: The texts and files that the run's agent did not get, which its reply names.
        reply_in: The review thread in which the run's reply belongs.
        discussions: The review thread of each line comment that the run answers, by the comment's number.
        automatic_turns: Runs for checks and conflicts since a writer's last request.
        review_turns: Runs for reviews since the last `/oah`, plus one once OAH has said that none is left.
        stalled: Whether OAH has said that no automatic turn is left.
        conflict: The head commit that was seen to conflict, and when it was first seen.
        reports: Whether it has a status comment.
        reviewer: The login of the person whose review OAH still has to request.
        posting_until: The time until which one poll has the sole right to post a comment.
        refused_since: When the forge began to refuse its comments.
        refused_status: The digest of a status text that OAH has given up on.
        dropped_comments: Whether OAH has given up on a comment in the outbox.
        verdict: The status comment's Markdown about the last automatic review, if that has posted nothing.
        resolving: The IDs of the fixed findings' comments whose threads OAH still has to resolve.
    """

    ref: ItemRef
    version: int = 0
    active: bool = False
    seen: Seen | None = None

    # The session
    session_id: SessionId | None = None
    created: bool = False
    own: bool = False
    labelled: bool = False
    ended: str | None = None
    linked: int | None = None
    base: str | None = None

    # Requests from the forge
    handled: tuple[str, ...] = ()
    orders: tuple[Order, ...] = ()
    approved: Description | None = None
    unfinished: Unfinished | None = None
    stopped_at: datetime | None = None
    lifted_stop: datetime | None = None

    # The current run
    run_id: RunId | None = None
    omissions: tuple[str, ...] = ()
    reply_in: str | None = None
    discussions: Mapping[str, str] = field(default_factory=dict)

    # Turns that start without a command
    automatic_turns: int = 0
    review_turns: int = 0
    stalled: bool = False
    conflict: tuple[str, datetime] | None = None

    # Posting to the forge
    reports: bool = False
    outbox: tuple[Note, ...] = ()
    reviewer: str | None = None
    posting_until: datetime | None = None
    refused_since: datetime | None = None
    refused_status: str | None = None
    dropped_comments: bool = False

    # OAH's reviews
    review: Review | None = None
    automatic: AutomaticReview | None = None
    past_reviews: PastReviews | None = None
    verdict: str = ""
    resolving: tuple[int, ...] = ()

    @property
    def linked_ref(self) -> ItemRef | None:
        """The item with the number `linked`."""
        kind = ItemKind.PULL_REQUEST if self.ref.is_issue else ItemKind.ISSUE
        return None if self.linked is None else ItemRef(kind, self.linked)

    @property
    def takes_reviews(self) -> bool:
        """Whether a review is a request without `/oah`, provided that the pull request is open."""
        return self.own and (self.is_live or self.ended in (CLOSED, REOPENED))

    @property
    def awaits_review(self) -> bool:
        """Whether an automatic review is due."""
        return self.automatic is not None and self.automatic.state == "due"

    @property
    def has_automatic_run(self) -> bool:
        """Whether its `review` is one that nobody has requested."""
        return self.automatic is not None and self.automatic.state in ("running", "withdrawn")

    @property
    def is_surveyed(self) -> bool:
        """Whether it is a pull request whose checks and conflicts can start a run."""
        return not self.ref.is_issue and self.own and self.is_live

    @property
    def is_live(self) -> bool:
        """Whether new requests go to its session."""
        return self.session_id is not None and self.ended is None


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """An open session's branch, and the number of its pull request once that is recorded.

    `own` is false if the session continues a person's pull request. `created` is as in `Thread`. `actor` has
    started the session. `pushed_by` is the run of its latest push. `predecessors` are the other open sessions of
    the same pull request, which have pushed earlier.
    """

    session_id: SessionId
    branch: str
    number: int | None
    own: bool
    created: bool = False
    actor: str | None = None
    pushed_by: str = ""
    predecessors: frozenset[SessionId] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    """The parts of a run that OAH reports on the forge.

    Attributes:
        earlier: The agent's messages before the `reply`.
        pushed: The commit that this run has pushed.
        pushed_files: The names of the files that went out, as one line.
        hold: The work that this run has held back instead.
        is_release: Whether the run only pushes held work.
    """

    status: RunStatus
    actor: str | None = None
    reply: str = ""
    earlier: tuple[str, ...] = ()
    error: str = ""
    pushed: str | None = None
    pushed_files: str = ""
    changed_files: int = 0
    pull_request_url: str | None = None
    warnings: tuple[str, ...] = ()
    reached_agent: bool = True
    hold: HeldCommit | None = None
    is_release: bool = False


@dataclass(frozen=True, slots=True)
class OpenQuestion:
    """A question that has no answer yet. `number` is its step in the run."""

    run_id: RunId
    number: int
    question: Question


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionFacts:
    """The state of a thread's session. The defaults describe a session that no longer exists.

    Attributes:
        busy: Whether any run is queued or active.
        run: The thread's own run, if it has one that still exists.
        failure: The error of the newest run, if that has failed.
        question: The question for which the active run waits.
        open_runs: The runs that are queued or active.
        wait: Why the first of them is waiting.
        issue: The issue that the session resolves.
        base: The branch that its pull request targets, if anything names one.
        superseded: Commits that OAH pushed before its latest push. A forge can show one as the head for a while.
        unpushed: Whether the last run that started may have left changes that it did not push.
        hold: The work that waits for a writer's release.
        change: The rules of the named change that has created the session.
        has_preview: Whether a session outside a change has work that nobody has asked to publish.
        has_stopped_work: Whether it has unfinished work, which only a writer's command may publish.
    """

    is_open: bool = False
    busy: bool = False
    run: RunResult | None = None
    failure: str | None = None
    question: OpenQuestion | None = None
    open_runs: tuple[RunId, ...] = ()
    wait: str | None = None
    issue: int | None = None
    base: str | None = None
    usage: Usage = UNKNOWN_USAGE
    pull_request_url: str | None = None
    superseded: frozenset[str] = frozenset()
    unpushed: bool = False
    hold: HeldCommit | None = None
    change: RepairRules | None = None
    has_preview: bool = False
    has_stopped_work: bool = False
