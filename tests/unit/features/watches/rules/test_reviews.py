"""When `/oah review` starts and ends, and how its answer becomes comments."""

from dataclasses import replace

import pytest

from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import Note, Review, RunResult, SessionFacts, Thread, Unfinished
from oah.features.watches.rules import reviews, texts
from oah.features.watches.rules.view import CloseSession, Submit
from tests.support.samples.watch_views import IDLE, PULL, commands, record, view

REVIEW = {"review": Review("v", "h1")}


def finding(line, text="No"):
    return f'<line-comment path="a.py" line="{line}">{text}</line-comment>'


def result(reply, *earlier):
    return RunResult(status=RunStatus.COMPLETED, reply=reply, earlier=earlier)


def write_note(result):
    [note] = reviews.collect(view(PULL, thread={"run_id": "r", **REVIEW}), REVIEW["review"], result).thread.outbox
    return note


@pytest.mark.parametrize(
    ("written", "taken"),
    [(["review"], [1]), (["review", "go", "review"], [1, 3]), (["review", "retry"], [1, 2])],
)
def test_review_takes_all_review_commands_and_the_retry_that_repeats_them(written, taken):
    state = view(PULL, commands(*written), {"handled": ("old",), "reply_in": "d1"})
    requests = [state.requests[number - 1] for number in taken]
    causes = tuple(each.key for each in requests)
    thread = Thread(
        ref=PULL, active=True, reports=True, handled=("old", *causes), unfinished=Unfinished(causes, "running")
    )
    assert reviews.start(state) == Submit(thread=thread, causes=causes, requests=requests, is_review=True)


@pytest.mark.parametrize(
    "state",
    [
        view(PULL),
        view(comments=commands("review")),
        view(PULL, commands("go", "review")),
        view(PULL, commands("review"), {"run_id": "r"}),
        view(PULL, commands("review"), REVIEW),
    ],
)
def test_review_needs_a_pull_request_with_no_earlier_work(state):
    assert reviews.start(state) is None


@pytest.mark.parametrize(
    ("run_id", "state", "closes"), [(None, "open", True), ("r", "open", False), ("r", "merged", True)]
)
def test_session_is_closed_after_its_run_or_the_pull_request_and_then_forgotten(run_id, state, closes):
    found = view(PULL, thread=REVIEW | {"run_id": run_id}, item={"state": state}, reviewer=IDLE)
    assert reviews.finish(found) == (CloseSession("v") if closes else None)
    assert reviews.finish(replace(found, reviewer=SessionFacts())) == (None if run_id else record(found, review=None))


@pytest.mark.parametrize(
    ("key", "refused", "is_posting"),
    [("review-r", (), True), ("review-r", ("review-r",), False), ("reply-r", (), False)],
)
def test_only_a_review_that_the_forge_may_accept_holds_up_the_next_run(key, refused, is_posting):
    assert reviews.is_posting(view(PULL, thread={"outbox": (Note(key, ""),)}, refused=frozenset(refused))) == is_posting


def test_note_has_the_findings_apart_from_the_summary_and_all_of_it_as_text():
    note = write_note(result(f"Good\n{finding(3, 'Wrong')}\n"))
    draft = note.review
    assert (note.key, draft.commit, draft.summary, [each.last for each in draft.findings]) == (
        "review-r",
        "h1",
        "Good",
        [3],
    )
    assert all(each in note.text for each in ("Good", "`a.py:3`\n\nWrong", "Nothing was pushed."))


@pytest.mark.parametrize(("reply", "summary"), [(finding(3), ""), ("", "The agent gave no reply.")])
def test_findings_alone_are_a_reply(reply, summary):
    assert write_note(result(reply)).review.summary == summary


def test_earlier_finding_is_posted_once_unless_the_reply_has_one_for_its_line():
    earlier = (finding(2, "Early"), f"Notes\n{finding(2, 'Early')}", finding(1, "Draft"))
    draft = write_note(result(f"Good\n{finding(1, 'Final')}", *earlier)).review
    assert [(each.last, each.text) for each in draft.findings] == [(1, "Final"), (2, "Early")]
    assert draft.summary == texts.write_answer(result("Good", "Notes"))


def test_findings_that_do_not_fit_one_comment_continue_in_others():
    reply = result("\n".join(finding(line, "x" * 900) for line in range(1, 202)))
    notes = reviews.collect(view(PULL, thread={"run_id": "r", **REVIEW}), REVIEW["review"], reply).thread.outbox
    assert (sum(each.text.count("x" * 900) for each in notes), len({each.key for each in notes})) == (201, 4)
    assert max(len(each.text) for each in notes) < 65_000


def test_long_path_is_kept_whole():
    path = "d/" * 249 + "ab"
    assert write_note(result(finding(1).replace("a.py", path))).review.findings[0].path == path
