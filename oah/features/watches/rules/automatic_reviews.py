"""Decide on the reviews that nobody has requested.

A pull request's head commit first becomes *due*, which the thread records, so the review survives a low quota and a
change of leader. It starts once the commit has rested and nothing else is to be done. From then on, `reviews` treats
it like a requested review.
"""

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Literal

from oah.core.model.forges.review import ReviewTally
from oah.features.watches.model import AutomaticReview, Thread
from oah.features.watches.rules import findings, texts
from oah.features.watches.rules.view import Action, Record, Submit, ThreadView

REST = timedelta(minutes=1)
"""The time for which a commit must stay the latest, so that quick pushes give one review."""
_LATE = timedelta(minutes=10)


def has_new_commit(view: ThreadView) -> bool:
    """Return whether the head commit of a pull request may need an automatic review.

    `track` then needs to know if the author is a writer.
    """
    trigger, known, item = view.trigger, view.thread.automatic, view.item
    if trigger is None or view.thread.review is not None or not _is_reviewable(view):
        return False
    if trigger.event == "opened":
        return known is None and item.created_at >= trigger.since
    return item.updated_at >= trigger.since and (known is None or (known.state == "done" and _is_outdated(known, view)))


def predates_trigger(view: ThreadView) -> bool:
    """Return whether the pull request was opened before automatic reviews were turned on, and is not yet tracked."""
    return view.thread.automatic is None and view.trigger is not None and view.item.created_at < view.trigger.since


def track(view: ThreadView) -> Action | None:
    """Update the record of a pull request's pending automatic review, or return None if it is up to date.

    The pending review follows the latest commit, and is dropped once the pull request needs no review.
    """
    thread, item = view.thread, view.item
    known = thread.automatic
    if thread.review is not None:
        return None
    if known is not None and known.state == "due":
        if view.trigger is None or not _is_reviewable(view):
            return Record(replace(thread, automatic=None))
        if view.is_stopped or _is_reviewed(view):
            return Record(_mark(view, "done"))
        return Record(_mark(view, "due")) if _is_outdated(known, view) else None
    if view.trigger is None or not has_new_commit(view):
        return None
    is_old = predates_trigger(view) and (view.pushed_at is None or view.pushed_at < view.trigger.since)
    if is_old or item.author not in view.writers or view.is_stopped or _is_reviewed(view):
        return Record(_mark(view, "done"))
    # A pull request without any update has had its commit from the start.
    seen_at = min(item.created_at, view.now) if item.updated_at == item.created_at else view.now
    return Record(replace(thread, active=True, automatic=AutomaticReview(item.head, "due", seen_at, item.base)))


def can_start(view: ThreadView) -> bool:
    """Return whether the due review can start now."""
    thread = view.thread
    due = thread.automatic
    if due is None or due.state != "due" or _is_outdated(due, view) or view.now - due.seen_at < REST:
        return False
    is_busy = thread.run_id is not None or thread.review is not None or (thread.is_live and view.session.busy)
    is_posting = bool(thread.resolving) or any(each.key not in view.refused for each in thread.outbox)
    return view.has_review_quota and not (is_busy or is_posting or _has_request(view))


def start(view: ThreadView) -> Action | None:
    """Start the due review. A commit with the same changes as the last reviewed one, as after a rebase, needs none."""
    if not can_start(view):
        return None
    past, head = view.thread.past_reviews, view.item.head
    if past is not None and past.changes is not None and past.changes == findings.digest_changes(view.diff):
        return Record(replace(_mark(view, "done"), past_reviews=replace(past, commit=head, base=view.item.base)))
    thread = replace(_mark(view, "running"), reports=True)
    return Submit(thread=thread, causes=(f"commit:{head}",), is_review=True)


def withdraw(view: ThreadView) -> Action | None:
    """Abandon the running automatic review if it is no longer wanted.

    That is the case if a writer has asked for work, the pull request has ended, or a later push gets its own review.
    """
    thread = view.thread
    running = thread.automatic
    if running is None or running.state != "running" or thread.run_id is None:
        return None
    is_outdated = view.trigger is not None and view.trigger.event == "pushed" and _is_outdated(running, view)
    if not (is_outdated or view.item.state != "open" or _has_request(view)):
        return None
    return Record(replace(thread, automatic=replace(running, state="withdrawn")))


def retry(view: ThreadView) -> Action | None:
    """Make a failed or stopped review due again, if `/oah retry` has nothing else to repeat."""
    thread, requests = view.thread, view.requests
    if view.trigger is None or {each.command for each in requests} != {"retry"} or not _is_reviewable(view):
        return None
    has_other_work = thread.run_id or thread.unfinished or view.session.failure or view.session.unpushed
    if not thread.verdict or _is_reviewed(view) or has_other_work or (thread.is_live and view.is_stopped):
        return None
    due = AutomaticReview(view.item.head, "due", view.now - REST, view.item.base)
    handled = (*thread.handled, *(each.key for each in requests))
    return Record(replace(thread, active=True, automatic=due, handled=handled, lifted_stop=thread.stopped_at))


def conclude(thread: Thread) -> Thread:
    """Return the thread with its automatic review marked as done, after the review's session has closed.

    A review that was withdrawn becomes due again instead.
    """
    known = thread.automatic
    if known is None or not thread.has_automatic_run:
        return thread
    return replace(thread, automatic=replace(known, state="due" if known.state == "withdrawn" else "done"))


def refuse(thread: Thread, reason: str) -> Record:
    """Show in the status why OAH has not accepted the due review."""
    done = thread.automatic and replace(thread.automatic, state="done")
    verdict = texts.write_review_refusal(reason)
    return Record(replace(thread, automatic=done, reports=True, verdict=verdict), ReviewTally("failed"))


def describe_backlog(threads: Iterable[Thread], now: datetime) -> list[str]:
    """Return a warning about the reviews that have been due for long."""
    due = [each.automatic for each in threads if each.automatic and each.awaits_review]
    if not (count := sum(now - each.seen_at > _LATE for each in due)):
        return []
    return [f"{count} automatic review(s) are waiting for the forge's quota, or for other runs on their pull requests"]


def _is_reviewable(view: ThreadView) -> bool:
    item = view.item
    is_skipped = item.ref.is_issue or item.is_draft or item.from_fork or item.author.is_bot
    return item.state == "open" and bool(item.head) and not is_skipped


def _is_reviewed(view: ThreadView) -> bool:
    past = view.thread.past_reviews
    return past is not None and (past.commit, past.base) == (view.item.head, view.item.base)


def _is_outdated(review: AutomaticReview, view: ThreadView) -> bool:
    return (review.commit, review.base) != (view.item.head, view.item.base)


def _has_request(view: ThreadView) -> bool:
    """Return whether a writer waits for a run. Feedback without `/oah` starts none while the thread is stalled."""
    commands = {each.command for each in view.requests}
    return bool(commands & {"prompt", "retry", "review"}) or (None in commands and not view.thread.stalled)


def _mark(view: ThreadView, state: Literal["due", "running", "done"]) -> Thread:
    return replace(view.thread, automatic=AutomaticReview(view.item.head, state, view.now, view.item.base))
