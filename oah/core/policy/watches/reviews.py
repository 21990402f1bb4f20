"""Decide on `/oah review`.

A review runs in a session of its own, which starts from the pull request's branch but does not continue it. Its one run
does not publish, and the session is then closed. No later request can therefore push the files that it leaves.
"""

from __future__ import annotations

from dataclasses import replace

from oah.core.model.review import Finding, ReviewDraft
from oah.core.model.run import RunStatus
from oah.core.model.usage import UNKNOWN_USAGE
from oah.core.model.watch import Note, PastReviews, Review, RunResult, SessionFacts, Thread, Unfinished
from oah.core.policy.watches import findings, texts
from oah.core.policy.watches.finding_tags import split_findings
from oah.core.policy.watches.view import Action, CloseSession, Record, Submit, View

_MAX_FINDINGS = 200


def start(view: View) -> Action | None:
    """Start a review, once the requests before it are done."""
    thread = view.thread
    requests = view.requests
    if thread.ref.is_issue or thread.run_id is not None or thread.review is not None:
        return None
    asked = [each for each in requests if each.command == "review"]
    if not asked or requests[0] not in asked:
        return None
    if all(each.command in ("review", "retry") for each in requests):
        asked = requests
    causes = tuple(each.key for each in asked)
    thread = replace(
        thread,
        active=True,
        reports=True,
        handled=thread.handled + causes,
        unfinished=Unfinished(causes, "running"),
        reply_in=None,
    )
    return Submit(thread=thread, causes=causes, requests=asked, is_review=True)


def finish(view: View) -> Action | None:
    """Close a review's session once its result is collected, or its pull request has ended."""
    thread = view.thread
    if thread.review is None or (thread.run_id is not None and view.item.state == "open"):
        return None
    if view.reviewer.is_open:
        return CloseSession(thread.review.session_id)
    return Record(replace(thread, review=None)) if thread.run_id is None else None


def is_posting(view: View) -> bool:
    """Return whether a review is not yet on the forge, from which the next run's prompt takes it."""
    return any(each.key.startswith("review-") and each.key not in view.refused for each in view.thread.outbox)


def write_note(thread: Thread, result: RunResult, commit: str) -> Note:
    """Split a review into its summary and its findings. One in the reply replaces an earlier one about its lines."""
    summary, final = split_findings(result.reply)
    messages = [split_findings(each) for each in result.earlier]
    places = {_locate(each) for each in final}
    earlier = [each for _, found in messages for each in found if _locate(each) not in places]
    unique = tuple(dict.fromkeys((*final, *earlier)))
    if len(unique) > _MAX_FINDINGS:
        summary = f"Only the session has all {len(unique)} findings.\n\n{summary}"
    result = replace(result, reply=summary, earlier=tuple(text for text, _ in messages if text))
    answer = texts.write_answer(result, may_be_empty=bool(unique))
    draft = ReviewDraft(commit, answer, texts.write_outcome(thread, result), unique[:_MAX_FINDINGS])
    return Note(f"review-{thread.run_id}", findings.write_whole(draft), draft)


def add_to_past(thread: Thread, review: Review, reviewer: SessionFacts) -> PastReviews:
    """Record a finished review. The next one starts from its commit only if it has completed."""
    past = thread.past_reviews or PastReviews(review.session_id, None, UNKNOWN_USAGE)
    is_complete = reviewer.run is not None and reviewer.run.status is RunStatus.COMPLETED
    return PastReviews(review.session_id, review.commit if is_complete else past.commit, past.usage + reviewer.usage)


def _locate(finding: Finding) -> tuple[object, ...]:
    return finding.path, finding.first, finding.last, finding.is_old
