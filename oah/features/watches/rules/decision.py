"""Decide the next action for one issue or pull request of a watched repository.

An *item* is the forge's current state of the issue or pull request, and a *thread* is OAH's record of it. The leader
reads both, calls `decide`, applies the one action, and repeats until there is none. No decision depends on an event's
delivery, so a poll that is repeated, late or interrupted does no harm:

- A run is stored in one transaction with the thread that lists its causes as handled.
- A comment is first stored in the thread's outbox. It leaves the outbox once the forge shows its marker.
- A command is first stored as an order for one run.
- Executing an order, closing a session, requesting a review and editing the status comment can be repeated.

Comments come last, so a forge that refuses them does not hold up the work. A refused comment does not hold up the
others either. It is tried once in each poll, until `note_refusal` gives up on it.

No forge has an idempotency key for comments. The leader therefore takes a lease of `POSTING_TIME` in SQL before it
posts. If the response is lost, it waits for that lease to end, and posts again only if no comment has the marker. A
comment can appear twice only if a leader stalls for that long between taking the lease and posting.

Each run's metadata records the texts that it has sent. Only a completed run counts, because sending a text twice is
safer than losing it.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta

from oah.core.model.forges.forge import Check, Item
from oah.core.model.forges.labels import read_pull_request_number, read_requester
from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import (
    CLOSED,
    MAX_AUTOMATIC_TURNS,
    REBASED,
    REOPENED,
    Note,
    Proposal,
    RunResult,
    Thread,
    Unfinished,
)
from oah.features.watches.rules import (
    automatic_reviews,
    base_branch,
    change_repairs,
    holds,
    line_replies,
    questions,
    reviews,
    steering,
    texts,
)
from oah.features.watches.rules import requests as watch_requests
from oah.features.watches.rules.requests import Request
from oah.features.watches.rules.view import (
    STATUS_KEY,
    Action,
    CloseSession,
    Edit,
    Post,
    Record,
    RequestReview,
    Submit,
    ThreadView,
    digest,
    respond,
)

MAX_REVIEW_TURNS = 10
"""Maximum consecutive runs for reviews without a `/oah` comment.

A bot with an ordinary account looks like a person, and could answer every push with another review.
"""
CONFLICT_DELAY = timedelta(seconds=20)
"""A conflict must last this long, because Gitea also reports one while it is still comparing the branches."""
POSTING_TIME = timedelta(seconds=90)
"""Wait before a comment is sent again after a lost response, because the forge may still store the first one."""
REFUSAL_PATIENCE = timedelta(days=1)
"""The time for which refused comments are kept, so that an operator can correct the token's rights."""


def decide(view: ThreadView) -> Action | None:
    """Return the next action, or None if the forge, the session and the thread agree."""
    steps: tuple[Callable[[ThreadView], Action | None], ...] = (
        steering.execute_order,
        change_repairs.postpone_refused,
        _collect_result,
        automatic_reviews.withdraw,
        reviews.finish,
        _link,
        _end,
        _close_session,
        _adopt,
        _follow_successor,
        _track_reopening,
        _dismiss,
        steering.follow_stop,
        steering.stop,
        questions.answer,
        questions.ask,
        steering.repeat,
        _track_conflict,
        holds.release,
        base_branch.change,
        automatic_reviews.retry,
        reviews.start,
        _start_run,
        change_repairs.report_wait,
        automatic_reviews.track,
        automatic_reviews.start,
        _send_outbox,
        reviews.resolve_fixed,
        _show_status,
        _request_review,
        _forget_refusals,
        _retire,
    )
    for step in steps:
        if (action := step(view)) is not None:
            return action
    return None


def decide_stop(view: ThreadView) -> Action | None:
    """Return the next action that carries out or confirms `/oah stop`, and ignore all other work.

    The view may be incomplete. It lists only the writers whose access could be checked.
    """
    confirmations = {each.key for each in view.thread.outbox if each.key.startswith("stopped-")}
    others = frozenset(each.key for each in view.thread.outbox) - confirmations
    stopping = steering.execute_order(view) or steering.stop(view)
    return stopping or _send_outbox(replace(view, refused=view.refused | others))


def refuse(thread: Thread, action: Submit, reason: str) -> Record:
    """Replace a run that OAH does not accept with a comment that says why."""
    if action.is_automatic_review:
        return automatic_reviews.refuse(thread, reason)
    thread = replace(thread, unfinished=Unfinished(action.causes, "failed"))
    return respond(thread, action.causes, texts.write_refusal(reason))


def note_refusal(view: ThreadView, key: str) -> Thread:
    """Record that the forge has refused a comment. Give up on it if the item is locked, or after `REFUSAL_PATIENCE`."""
    thread = replace(view.thread, refused_since=view.thread.refused_since or view.now)
    if not gives_up(view):
        return thread
    if key == STATUS_KEY:
        return replace(thread, refused_status=texts.digest_status(view))
    return replace(thread, outbox=tuple(each for each in thread.outbox if each.key != key), dropped_comments=True)


def gives_up(view: ThreadView) -> bool:
    """Return whether a comment that the forge refuses now is not tried again."""
    return view.item.is_locked or view.now - (view.thread.refused_since or view.now) >= REFUSAL_PATIENCE


def forget(thread: Thread) -> Record:
    """Stop following an item that no longer exists."""
    return Record(Thread(ref=thread.ref, version=thread.version, handled=thread.handled))


def find_proposal(item: Item, proposals: Sequence[Proposal]) -> Proposal | None:
    """Return the session that works on a pull request, and of several the one that has published last.

    The branch alone does not identify it, because any reader can open another pull request from that branch.
    """
    if item.ref.is_issue:
        return None
    found = [each for each in proposals if (each.number, each.branch) == (item.ref.number, item.branch)]
    if len(found) < 2 or any(each.created for each in found):  # The watch must keep its own session, to close it.
        return next(iter(found), None)
    latest = max(found, key=lambda each: each.pushed_by)
    earlier = (each.session_id for each in found if each.pushed_by < latest.pushed_by)
    return replace(latest, predecessors=frozenset(earlier))


def follows_checks(thread: Thread, item: Item) -> bool:
    """Return whether a failed check or a merge conflict on this pull request can start a run."""
    return thread.own and thread.is_live and item.state == "open"


def list_failures(view: ThreadView) -> list[Check]:
    """Return the failed checks of the head commit that are not handled yet and do not also fail on the base branch.

    Other events start the base's checks, so a job counts as failing there only if it has passed for none of them.
    """
    shared = {(each.workflow, each.name) for each in view.base_checks if each.state == "failed"}
    shared -= {(each.workflow, each.name) for each in view.base_checks if each.state == "passed"}
    return [
        each
        for each in (view.checks if _is_current(view) else ())
        if each.state == "failed"
        and (each.workflow, each.name) not in shared
        and (each.finished_at is None or each.finished_at >= view.since)
        and _check_key(view.item, each) not in view.thread.handled
    ]


def _collect_result(view: ThreadView) -> Action | None:
    thread = view.thread
    result = view.working.run
    if thread.run_id is None or (result is not None and not result.status.terminal):
        return None
    record = Record(thread)
    if result is not None and thread.review is not None:
        record = reviews.collect(view, thread.review, result)
    elif result is not None and (thread.ended is None or result.reply):
        record = Record(replace(thread, outbox=(*thread.outbox, *line_replies.list_notes(thread, result))))
    return replace(record, thread=replace(record.thread, run_id=None, unfinished=_conclude(thread, result)))


def _conclude(thread: Thread, result: RunResult | None) -> Unfinished | None:
    """Return the thread's unfinished work after a run has ended, which `/oah retry` can repeat, or None."""
    unfinished = thread.unfinished
    if unfinished is None or unfinished.state == "stopped" or thread.has_automatic_run:
        return unfinished
    if result is None or result.status is RunStatus.COMPLETED:
        return None
    if result.status is RunStatus.CANCELLED:
        return replace(unfinished, state="stopped")
    return replace(unfinished, state="failed" if result.reached_agent or thread.review else "undelivered")


def _link(view: ThreadView) -> Action | None:
    """Record an issue's pull request, or a pull request's issue, so that a later session can continue both.

    A pull request with an issue is OAH's own, even if its first session was closed before the leader saw it.
    """
    thread = view.thread
    number = read_pull_request_number(view.session.pull_request_url) if thread.ref.is_issue else view.session.issue
    if number in (None, thread.linked):
        return None
    return Record(replace(thread, linked=number, own=thread.own or (thread.created and not thread.ref.is_issue)))


def _end(view: ThreadView) -> Action | None:
    thread, item = view.thread, view.item
    if not thread.is_live:
        return None
    if item.state != "open":
        reason = f"the {'issue' if item.ref.is_issue else 'pull request'} was {item.state}"
    elif item.is_hidden_from_readers:
        reason = "the issue is confidential"
    elif thread.labelled and not item.has_label:
        reason = "the label was removed"
        if waiting := tuple(each.key for each in view.requests):  # They would start a new session at once.
            thread = respond(thread, waiting, texts.UNLABELLED).thread
    elif not view.session.is_open:
        reason = "the session was closed"
    else:
        return None
    return Record(replace(thread, ended=reason, conflict=None))


def _close_session(view: ThreadView) -> Action | None:
    thread = view.thread
    is_due = thread.active and thread.ended and thread.created and view.session.is_open
    return CloseSession(thread.session_id) if is_due and thread.session_id else None


def _track_reopening(view: ThreadView) -> Action | None:
    """Update the status of one of OAH's pull requests whose state changes after its session has ended."""
    thread = view.thread
    if not (thread.own and thread.created and thread.ended in (CLOSED, REOPENED)):
        return None
    reason = REOPENED if view.item.state == "open" else f"the pull request was {view.item.state}"
    return None if reason == thread.ended else Record(replace(thread, active=True, ended=reason))


def _adopt(view: ThreadView) -> Action | None:
    """Start following a pull request that an open session works on.

    A pull request that is already closed or merged is adopted only once, so that its session gets closed.
    """
    thread, item, proposal = view.thread, view.item, view.proposal
    if proposal is None or item.from_fork or thread.is_live or thread.run_id is not None:
        return None
    is_known = proposal.session_id == thread.session_id
    if (is_known and not view.session.is_open) or (item.state != "open" and (is_known or not proposal.created)):
        return None
    handled = thread.handled
    if item.updated_at < view.since and item.conflicts is not False:  # The conflict may predate watching.
        handled += (_conflict_key(item),)
    return Record(
        replace(
            _restart(thread),
            session_id=proposal.session_id,
            created=proposal.created,
            own=proposal.own or (proposal.created and thread.own),
            reports=proposal.created or thread.reports,
            handled=handled,
            reviewer=read_requester(proposal.actor) if proposal.own and thread.session_id is None else None,
        )
    )


def _follow_successor(view: ThreadView) -> Action | None:
    """Give a pull request to the session that has published to it after the followed one. It knows the newer work."""
    thread, proposal = view.thread, view.proposal
    if proposal is None or thread.session_id not in proposal.predecessors:
        return None
    if not thread.is_live or thread.created or thread.run_id is not None:
        return None
    return Record(replace(thread, session_id=proposal.session_id, unfinished=None))


def _dismiss(view: ThreadView) -> Action | None:
    """Mark the candidate events that were not accepted as handled, and tell a writer why.

    Otherwise they would become requests once their author gains write access or the item is reopened.
    """
    thread = view.thread
    candidates = watch_requests.list_candidates(view.item, thread, view.since)
    accepted = view.requests
    dismissed = [each for each in candidates if each not in accepted]
    keys = tuple(each.key for each in dismissed)
    is_served = bool(accepted) or thread.session_id is not None
    for each in dismissed:
        is_redundant = each.comment is None and is_served
        obstacle = None if is_redundant else watch_requests.find_obstacle(each, view.item)
        if obstacle and each.author in view.writers and watch_requests.expects_response(each, view.item):
            return respond(thread, keys, obstacle)
    return Record(replace(thread, handled=thread.handled + keys)) if keys else None


def _track_conflict(view: ThreadView) -> Action | None:
    thread, item = view.thread, view.item
    if not (follows_checks(thread, item) and item.conflicts):
        return Record(replace(thread, conflict=None)) if thread.conflict else None
    is_known = thread.conflict is not None and thread.conflict[0] == item.head
    return None if is_known else Record(replace(thread, conflict=(item.head, view.now)))


def _start_run(view: ThreadView) -> Action | None:
    """Gather all unhandled causes into one run, once the session has nothing else to do."""
    thread, item = view.thread, view.item
    if thread.run_id is not None or (thread.is_live and view.session.busy) or reviews.is_posting(view):
        return None
    requests = [each for each in view.requests if item.ref.is_issue or each.command != "review"]
    if not thread.is_live:
        return _start_session(view, requests) if requests else None
    failures, conflict = list_failures(view), _has_conflict(view)
    causes = (
        *(each.key for each in requests),
        *(_check_key(item, each) for each in failures),
        *([_conflict_key(item)] if conflict else []),
    )
    if not causes or ((thread.stalled or view.is_stopped) and not requests) or change_repairs.is_halted(view, requests):
        return None
    if not requests and thread.automatic_turns >= MAX_AUTOMATIC_TURNS:
        note = Note(f"stalled-{digest(*causes)}", texts.write_stalled(MAX_AUTOMATIC_TURNS))
        return Record(replace(thread, stalled=True, outbox=(*thread.outbox, note)))
    if requests and thread.review_turns >= MAX_REVIEW_TURNS and not watch_requests.has_explicit(requests):
        return _pause_reviews(thread, causes)
    only_retries = sum(each.command == "retry" for each in requests) == len(causes)
    has_unfinished = view.session.unpushed or view.session.failure or (view.sibling and view.sibling.unfinished)
    if only_retries and not has_unfinished:
        return respond(replace(thread, lifted_stop=thread.stopped_at), causes, texts.NOTHING_TO_RETRY)
    thread = _handle(thread, causes, requests)
    action = Submit(thread=thread, causes=causes, requests=requests, failures=failures, conflict=conflict)
    return change_repairs.apply_rules(view, action)


def _pause_reviews(thread: Thread, causes: tuple[str, ...]) -> Action | None:
    """Queue one comment that says that reviews no longer start runs.

    The reviews stay unhandled, so the run for the next `/oah` comment includes them.
    """
    if thread.review_turns > MAX_REVIEW_TURNS:
        return None
    note = Note(f"paused-{digest(*causes)}", texts.write_paused(MAX_REVIEW_TURNS))
    return Record(replace(thread, stalled=True, review_turns=MAX_REVIEW_TURNS + 1, outbox=(*thread.outbox, note)))


def _start_session(view: ThreadView, requests: Sequence[Request]) -> Action:
    item, causes = view.item, tuple(each.key for each in requests)
    if view.thread.session_id is None and not item.has_label and all(each.command == "retry" for each in requests):
        return respond(view.thread, causes, texts.NOTHING_TO_RETRY)
    by_writer = item.author in view.writers
    # A forge can attribute an edit to the author of a later update, so an outsider's issue must not change at all.
    later = watch_requests.list_later_revisions(requests[-1].created_at, view.revisions)
    if any(not by_writer or each.editor not in view.writers for each in later):
        return respond(view.thread, causes, texts.EDITED)
    thread = _handle(replace(_restart(view.thread), created=True, own=view.thread.own), causes, requests)
    if not item.ref.is_issue:
        return Submit(thread=thread, causes=causes, requests=requests, continues=item.ref.number)
    thread = replace(thread, base=base_branch.find_requested(requests) or thread.base)
    if view.thread.ended == REBASED:
        thread = replace(thread, labelled=thread.labelled or view.thread.labelled)
    linked = view.linked if view.has_open_pull_request else None
    if linked is not None and linked.is_live and linked.session_id != view.thread.session_id:
        thread = replace(thread, session_id=linked.session_id, created=linked.created)
    if linked is not None:
        return Submit(thread=thread, causes=causes, requests=requests, continues=linked.ref.number)
    return Submit(thread=thread, causes=causes, requests=requests, base=base_branch.choose(view, requests))


def _send_outbox(view: ThreadView) -> Action | None:
    thread = view.thread
    note = next((each for each in thread.outbox if each.key not in view.refused), None)
    if note is None:
        return None
    if watch_requests.find_own(view.item, note.key) is not None:
        return Record(replace(thread, outbox=tuple(each for each in thread.outbox if each is not note)))
    return _post(view, Post(note.key, watch_requests.mark(note.key, note.text), note.review, note.discussion))


def _show_status(view: ThreadView) -> Action | None:
    if not (view.thread.active and view.thread.reports) or STATUS_KEY in view.refused:
        return None
    state = texts.digest_status(view)
    if (refused := view.thread.refused_status) is not None:
        return None if refused == state else Record(replace(view.thread, refused_status=None))
    text = watch_requests.mark(STATUS_KEY, texts.write_status(view), state)
    shown = watch_requests.find_own(view.item, STATUS_KEY)
    if shown is None:
        return _post(view, Post(STATUS_KEY, text))
    return None if watch_requests.read_digest(shown) == state else Edit(shown.id, text)


def _request_review(view: ThreadView) -> Action | None:
    """Ask the requester to review a new pull request. A forge does not let its author do that."""
    login = view.thread.reviewer
    if login is None:
        return None
    thread = replace(view.thread, reviewer=None)
    return RequestReview(login, thread) if thread.is_live and login != view.item.author.login else Record(thread)


def _forget_refusals(view: ThreadView) -> Action | None:
    thread = view.thread
    is_over = thread.refused_since is not None and not view.refused and thread.posting_until is None
    return Record(replace(thread, refused_since=None)) if is_over else None


def _retire(view: ThreadView) -> Action | None:
    thread = view.thread
    if thread.posting_until is not None:
        return Record(replace(thread, posting_until=None)) if thread.posting_until <= view.now else None
    # An issue's last status depends on how its pull request has ended.
    awaits_sibling = thread.ref.is_issue and view.sibling is not None and view.sibling.is_live
    is_stopping = thread.created and (view.session.busy or awaits_sibling)
    has_review = thread.awaits_review or thread.review or thread.resolving
    is_done = not (thread.is_live or thread.run_id or thread.outbox or is_stopping or view.refused or has_review)
    return Record(replace(thread, active=False)) if thread.active and is_done else None


def _post(view: ThreadView, post: Post) -> Action | None:
    claimed = view.thread.posting_until
    if claimed is not None and view.now < claimed:
        return None
    return post


def _restart(thread: Thread) -> Thread:
    """Forget the previous session, but not the events that were handled or the comments that are due."""
    return Thread(
        ref=thread.ref,
        version=thread.version,
        active=True,
        handled=thread.handled,
        outbox=thread.outbox,
        posting_until=thread.posting_until,
        linked=thread.linked,
        base=thread.base,
        approved=thread.approved,
        automatic=thread.automatic,
        past_reviews=thread.past_reviews,
        verdict=thread.verdict,
        resolving=thread.resolving,
    )


def _handle(thread: Thread, causes: tuple[str, ...], requests: Sequence[Request]) -> Thread:
    discussions = {each.comment.discussion if each.comment and each.command else None for each in requests}
    return replace(
        thread,
        handled=thread.handled + causes,
        reports=True,
        labelled=thread.labelled or any(each.is_label for each in requests),
        automatic_turns=0 if requests else thread.automatic_turns + 1,
        review_turns=0 if watch_requests.has_explicit(requests) else thread.review_turns + bool(requests),
        stalled=False,
        lifted_stop=thread.stopped_at,
        unfinished=Unfinished(causes, "running"),
        reply_in=discussions.pop() if len(discussions) == 1 else None,
        discussions=line_replies.list_discussions(requests),
    )


def _is_current(view: ThreadView) -> bool:
    return follows_checks(view.thread, view.item) and view.item.head not in view.session.superseded


def _has_conflict(view: ThreadView) -> bool:
    seen = view.thread.conflict
    is_confirmed = seen is not None and view.now - seen[1] >= CONFLICT_DELAY
    return is_confirmed and _is_current(view) and _conflict_key(view.item) not in view.thread.handled


def _check_key(item: Item, check: Check) -> str:
    return f"check:{digest(item.head, check.name)}"


def _conflict_key(item: Item) -> str:
    return f"conflict:{digest(item.head)}"
