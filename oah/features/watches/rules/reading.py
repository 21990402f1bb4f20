"""Decide when an item must be read although the forge lists no update of it.

After each read, its thread records what the read has covered, as `Seen`. The item then costs no request until its
session, its linked thread or its pull request's summary differs from that record. The record is stored, so a new
leader does not read every item again.
"""

from dataclasses import replace
from datetime import timedelta

from oah.core.model.forges.forge import PullSummary
from oah.core.model.providers.usage import UNKNOWN_USAGE
from oah.features.watches.model import Seen, SessionFacts, SessionSummary, Thread
from oah.features.watches.rules.automatic_reviews import REST
from oah.features.watches.rules.decision import CONFLICT_DELAY, follows_checks
from oah.features.watches.rules.texts import drop_numbers
from oah.features.watches.rules.view import ThreadView, digest

WORKING_DELAY = timedelta(minutes=5)
"""The item of a working session is read this often, because no list reports its deletion."""
_RECENT = timedelta(minutes=10)
_LONGEST_CHECK = timedelta(hours=2)


def has_duties(thread: Thread) -> bool:
    """Return whether a thread has a pending action, such as a comment to post, that needs no new event to proceed."""
    pending = (thread.outbox, thread.orders, thread.posting_until, thread.refused_since, thread.reviewer)
    return any(pending) or bool(thread.resolving) or (thread.ended is not None and not thread.awaits_review)


def digest_local_state(session: SessionSummary | SessionFacts | None, linked: Thread | None) -> str:
    """Return a digest of the state of a thread's session and linked thread, as far as decisions depend on it.

    A working session produces events all the time. It is therefore passed as `SessionFacts`, whose usage is ignored.
    """
    if isinstance(session, SessionFacts):
        session = replace(session, usage=UNKNOWN_USAGE, wait=drop_numbers(session.wait), superseded=frozenset())
    sibling = linked and (linked.is_live, linked.ended, linked.stopped_at, linked.lifted_stop, linked.unfinished)
    return digest(session, sibling)


def differs(thread: Thread, summary: PullSummary | None) -> bool:
    """Return whether a pull request's summary has changed since its last full read, so that it must be read again.

    The result is always true if there is no summary.
    """
    if summary is None or thread.seen is None or thread.seen.summary != _digest_summary(summary):
        return True
    return summary.conflicts is not None and summary.conflicts != (thread.conflict is not None)


def find_next_delay(view: ThreadView) -> timedelta | None:
    """Return the time after which an item is read again without any sign of a change, or None for never.

    Checks and conflicts change without updating the item. While they are likely to, a survey would be too late.
    """
    thread = view.thread
    if view.session.busy or thread.run_id is not None:
        return WORKING_DELAY
    if thread.automatic is not None and thread.awaits_review:
        return max(thread.automatic.seen_at + REST - view.now, timedelta(0))
    if not follows_checks(thread, view.item):
        return None
    quiet_for = view.now - view.item.updated_at
    awaits_checks = any(each.state == "pending" for each in view.checks) and quiet_for < _LONGEST_CHECK
    awaits_conflict = thread.conflict is not None and view.now - thread.conflict[1] < CONFLICT_DELAY
    return timedelta(0) if awaits_checks or awaits_conflict or quiet_for < _RECENT else None


def record_read(view: ThreadView, local_state: str | None, summary: PullSummary | None) -> Seen:
    """Return the record of the state that a finished read of an issue or pull request has covered.

    `local_state` and `summary` date from before the read, so a change during the read causes another read.
    """
    covered = _digest_summary(summary) if summary and find_next_delay(view) is None else None
    return Seen(local_state, view.item.head, view.item.base, covered)


def _digest_summary(summary: PullSummary) -> str:
    return digest(summary.head, summary.checks)
