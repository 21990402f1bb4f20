"""When `/oah review` starts and ends, and how its answer becomes comments."""

from dataclasses import replace

import pytest

from oah.core.model.forge import Line
from oah.core.model.run import RunStatus
from oah.core.model.watch import Note, Review, RunResult, SessionFacts, Thread, Unfinished
from oah.core.policy.watches import reviews, texts
from oah.core.policy.watches.view import CloseSession, Submit
from tests.support.watch_views import IDLE, PULL, commands, record, view

REVIEW = {"review": Review("v", "h1")}
THREAD = Thread(ref=PULL, run_id="r", **REVIEW)


def finding(line, text="No"):
    return f'<line-comment path="a.py" line="{line}">{text}</line-comment>'


def result(reply, *earlier):
    return RunResult(status=RunStatus.COMPLETED, reply=reply, earlier=earlier)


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


def test_findings_become_comments_on_their_lines_and_the_rest_is_the_summary():
    first, summary = reviews.list_notes(THREAD, result(f"Good\n{finding(3, ' Ask @all ')}\n"), "h1")
    assert (first.key, first.line) == ("review-r-0", Line("a.py", 3, "h1"))
    assert first.text.startswith("`a.py:3`\n\nAsk ") and "@all" not in first.text
    assert summary == Note("review-r", texts.write_reply(THREAD, result("Good")))


def test_review_with_only_findings_points_to_them():
    assert "lines" in reviews.list_notes(THREAD, result(finding(3)), "h1")[-1].text
    assert reviews.list_notes(THREAD, result(""), "h1") == [Note("review-r", texts.write_reply(THREAD, result("")))]


def test_earlier_finding_is_posted_once_unless_the_reply_has_one_for_its_line():
    earlier = (finding(2, "Early"), f"Notes\n{finding(2, 'Early')}", finding(1, "Draft"))
    *found, summary = reviews.list_notes(THREAD, result(f"Good\n{finding(1, 'Final')}", *earlier), "h1")
    assert [(each.line.number, each.text.split()[-1]) for each in found] == [(1, "Final"), (2, "Early")]
    assert summary.text == texts.write_reply(THREAD, result("Good", "Notes", finding(1, "Draft")))


def test_findings_beyond_twenty_stay_in_the_summary():
    reply = "\n".join(finding(number) for number in range(1, 22))
    *found, summary = reviews.list_notes(THREAD, result(reply, finding(99)), "h1")
    assert [each.line.number for each in found] == list(range(1, 21))
    assert summary.text == texts.write_reply(THREAD, result(finding(21), finding(99)))


def test_long_path_is_kept_whole():
    path = "d/" * 249 + "ab"
    assert reviews.list_notes(THREAD, result(finding(1).replace("a.py", path)), "h1")[0].line.path == path
