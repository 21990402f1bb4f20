"""Which parts of an agent's answer go to which review thread."""

from dataclasses import replace

import pytest

from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import Note, RunResult, Thread
from oah.features.watches.rules import line_replies, texts
from tests.support.samples.watch_views import PULL, comment, labelled, view

THREAD = Thread(ref=PULL, run_id="r", discussions={"1": "d1", "2": "d2"})


def reply_to(number, text):
    return f'<reply-to comment="{number}">{text}</reply-to>'


def result(reply, *earlier):
    return RunResult(status=RunStatus.COMPLETED, reply=reply, earlier=earlier)


def test_first_fifty_review_threads_are_recorded():
    on_lines = [comment("/oah fix", number, kind="line", discussion=f"d{number}") for number in range(60)]
    requests = view(comments=[comment("/oah go", 99), *on_lines], item=labelled()).requests
    assert line_replies.list_discussions(requests) == {str(number): f"d{number}" for number in range(50)}


def test_each_thread_gets_one_comment_with_its_distinct_replies():
    earlier = (reply_to(1, "First"), f"Notes\n{reply_to(2, 'Other')}")
    reply = f"{reply_to(1, 'First')}\n{reply_to('line comment 1', ' Second ')}\nDone"
    assert line_replies.list_notes(THREAD, result(reply, *earlier)) == [
        Note("reply-r-1", "First\n\nSecond", discussion="d1"),
        Note("reply-r-2", "Other", discussion="d2"),
        Note("reply-r", texts.write_reply(THREAD, result("Done", "Notes"))),
    ]


@pytest.mark.parametrize(("number", "text", "reply_in"), [(9, "Unknown", None), (1, "", None), (1, "Here", "d1")])
def test_reply_without_another_thread_stays_in_the_main_comment(number, text, reply_in):
    thread = replace(THREAD, reply_in=reply_in)
    expected = Note("reply-r", texts.write_reply(thread, result(text)), discussion=reply_in)
    assert line_replies.list_notes(thread, result(reply_to(number, text))) == [expected]


def test_answer_with_only_replies_points_to_them_and_notifies_nobody():
    in_thread, main = line_replies.list_notes(THREAD, result(reply_to(1, "Ask @all")))
    assert "threads" in main.text and "@all" not in in_thread.text
