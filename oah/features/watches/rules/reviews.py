"""Start a requested review, and decide what becomes of any review's result.

A review runs in a session of its own, which starts from the pull request's branch but does not continue it. Its one run
does not publish, and the session is then closed. No later request can therefore push the files that it leaves.
"""

from dataclasses import replace

from oah.core.model.forges.forge import Comment
from oah.core.model.forges.review import ReviewDraft, ReviewOutcome, ReviewTally
from oah.core.model.providers.usage import UNKNOWN_USAGE
from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import Note, PastReviews, Review, RunResult, Thread, Unfinished
from oah.features.watches.rules import automatic_reviews, findings, texts
from oah.features.watches.rules.finding_tags import ReviewReply, read_review
from oah.features.watches.rules.requests import is_bare_command
from oah.features.watches.rules.view import Action, CloseSession, Record, Resolve, Submit, ThreadView


def start(view: ThreadView) -> Action | None:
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
        # A review is no reason to let checks change a stopped session's branch again.
        lifted_stop=thread.lifted_stop if thread.is_live else thread.stopped_at,
    )
    return Submit(thread=thread, causes=causes, requests=asked, is_review=True)


def finish(view: ThreadView) -> Action | None:
    """Close a review's session once its result is collected, it is withdrawn, or its pull request has ended."""
    thread = view.thread
    is_withdrawn = thread.automatic is not None and thread.automatic.state == "withdrawn"
    if thread.review is None or (thread.run_id is not None and view.item.state == "open" and not is_withdrawn):
        return None
    if view.reviewer.is_open:
        return CloseSession(thread.review.session_id)
    return Record(automatic_reviews.conclude(replace(thread, review=None))) if thread.run_id is None else None


def is_posting(view: ThreadView) -> bool:
    """Return whether a finished review still waits to be posted. The next run's prompt reads it from the forge."""
    return any(each.key.startswith("review-") and each.key not in view.refused for each in view.thread.outbox)


def needs_diff(view: ThreadView) -> bool:
    """Return whether the next decision depends on the diff of the head commit."""
    thread, result = view.thread, view.reviewer.run
    if thread.review is None:
        return automatic_reviews.can_start(view) and bool(thread.past_reviews and thread.past_reviews.changes)
    is_complete = thread.run_id is not None and result is not None and result.status is RunStatus.COMPLETED
    return is_complete and thread.review.commit == view.item.head


def collect(view: ThreadView, review: Review, result: RunResult) -> Record:
    """Record a finished review, and queue it in the thread's outbox to be posted.

    An automatic review that has no new finding appears only in the status comment.
    """
    thread = view.thread
    reply = read_review(result.reply, result.earlier)
    is_complete = result.status is RunStatus.COMPLETED
    past = thread.past_reviews or PastReviews(review.session_id, None, UNKNOWN_USAGE)
    fixed = [each for each in findings.list_open(view.item, past.fixed) if is_complete and each.id in reply.fixed]
    past = replace(
        past,
        session_id=review.session_id,
        usage=past.usage + view.reviewer.usage,
        fixed=(*past.fixed, *(each.id for each in fixed)),
    )
    has_verdict = reply.is_clean or bool(reply.findings)
    if is_complete and has_verdict and _covers_whole_change(view):
        base = thread.automatic.base if thread.automatic and thread.has_automatic_run else view.item.base
        changes = findings.digest_changes(view.diff) if base == view.item.base else None
        past = replace(past, commit=review.commit, changes=changes, base=base)
    draft = _write_draft(view, review, result, reply, fixed, past)
    new = findings.count_new(draft, view.item, view.diff or ())
    tally = ReviewTally(_name_outcome(result), result.actor, new, len(fixed))
    thread = replace(thread, past_reviews=past, resolving=(*thread.resolving, *(each.id for each in fixed)))
    # Prose without any tag may describe faults, so only the agent's own word makes a review clean.
    is_quiet = not (new or reply.has_broken_tag) and (has_verdict or not is_complete)
    if not (thread.has_automatic_run and is_quiet):
        lacks_verdict = thread.has_automatic_run and is_complete and not has_verdict
        verdict = texts.write_missing_verdict(review.commit) if lacks_verdict else ""
        return Record(replace(thread, outbox=(*thread.outbox, *_list_notes(thread, draft)), verdict=verdict), tally)
    if thread.automatic is not None and thread.automatic.state == "withdrawn" and not is_complete:
        return Record(thread, tally)
    unfixed = findings.count_unfixed(view.item, past.fixed)
    result = replace(result, reply=reply.summary)
    verdict = texts.write_verdict(review.commit, result, fixed, unfixed=unfixed)
    return Record(replace(thread, verdict=verdict), tally)


def resolve_fixed(view: ThreadView) -> Action | None:
    """Resolve the thread of the next fixed finding, unless a person has deleted or resolved it."""
    thread, past = view.thread, view.thread.past_reviews
    if not thread.resolving or is_posting(view):
        return None
    comment = next((each for each in findings.list_open(view.item, ()) if each.id == thread.resolving[0]), None)
    thread = replace(thread, resolving=thread.resolving[1:])
    if comment is None or comment.is_resolved:
        return Record(thread)
    commit = past.commit if past is not None and past.commit == view.item.head else None
    return Resolve(comment, findings.mark_as_fixed(comment.text, commit), thread)


def _covers_whole_change(view: ThreadView) -> bool:
    """Return whether the reviewer had no instruction that may have narrowed its task, such as `only the docs`."""
    thread = view.thread
    if thread.has_automatic_run or thread.unfinished is None:
        return True
    asked = [each for each in view.item.comments if each.key in thread.unfinished.causes]
    return bool(asked) and all(map(is_bare_command, asked))


def _list_notes(thread: Thread, draft: ReviewDraft) -> list[Note]:
    key = f"review-{thread.run_id}"
    first, others = findings.divide(draft)
    continuations = (Note(f"{key}-part{number}", text) for number, text in enumerate(others, 2))
    return [Note(key, findings.write_whole(first), first), *continuations]


def _write_draft(
    view: ThreadView, review: Review, result: RunResult, reply: ReviewReply, fixed: list[Comment], past: PastReviews
) -> ReviewDraft:
    result = replace(result, reply=reply.summary or ("No findings." if reply.is_clean else ""), earlier=reply.earlier)
    answer = texts.write_answer(result, may_be_empty=bool(reply.findings or fixed))
    text = "\n\n".join(filter(None, (answer, texts.describe_fixed(fixed))))
    outcome = texts.write_outcome(view.thread, result, is_open=view.item.state == "open")
    return ReviewDraft(review.commit, text, outcome, reply.findings, past.fixed)


def _name_outcome(result: RunResult) -> ReviewOutcome:
    if result.status is RunStatus.COMPLETED:
        return "completed"
    return "cancelled" if result.status is RunStatus.CANCELLED else "failed"
