"""Which comments answer an agent's question."""

import re
from dataclasses import replace

import pytest

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.features.watches.model import OpenQuestion, Order, SessionFacts
from oah.features.watches.rules import questions
from oah.features.watches.rules.requests import mark
from tests.support.samples.watch_views import NOW, SECOND, comment, view


def build(kind, *labels, **fields):
    choices = tuple(Choice(str(number), label) for number, label in enumerate(labels, 1))
    return Question(**{"name": "dialog", "kind": kind, "text": "make deploy", "choices": choices, **fields})


PERMISSION = build(DialogKind.PERMISSION, "Yes", "Yes, for every make command", "No")
LASTING = ("Always allow", "Yes, and don't ask again", "Do not ask", "Never ask me", "For this session", "THE SESSION")
FORM = build(DialogKind.QUESTION, "Allow", "No", *LASTING)
OPEN_ENDED = build(DialogKind.QUESTION, "Cents", "Always euros", free=True)


def ask(question, *, approvals=True):
    """Return the view after OAH has posted the question."""
    session = SessionFacts(question=OpenQuestion("run", 7, question))
    state = view(thread={"session_id": "s", "run_id": "run"}, session=session, approvals=approvals)
    thread = questions.ask(state).thread
    [note] = thread.outbox
    posted = comment(mark(note.key, note.text), by_token=True)
    return replace(state, thread=replace(thread, outbox=()), item=replace(state.item, comments=(posted,)))


def answer(state, text, **fields):
    """Return the answer that OAH passes on, or None if it explains a refusal instead."""
    comments = (*state.item.comments, comment(f"/oah {text}", 9, **fields))
    thread = questions.answer(replace(state, item=replace(state.item, comments=comments))).thread
    assert comments[-1].key in thread.handled
    assert len(thread.orders) + len(thread.outbox) == 1
    for order in thread.orders:
        assert order == Order(run_id="run", by="ann", question=7, answer=order.answer)
        return order.answer
    return None


@pytest.mark.parametrize(
    ("question", "text", "with_approvals", "without"),
    [
        (PERMISSION, "yes", "1", None),
        (PERMISSION, "no", "3", "3"),
        (PERMISSION, "answer 2", None, None),
        (PERMISSION, "answer maybe", None, None),
        (FORM, "answer Allow", "1", None),
        (FORM, "no", "2", "2"),
        *((FORM, f"answer {label}", None, None) for label in LASTING),
        (OPEN_ENDED, "answer Always euros", "2", "2"),
        (OPEN_ENDED, "answer in yen", "in yen", "in yen"),
        (build(DialogKind.TRUST, "Yes", "No"), "yes", None, None),
        (replace(PERMISSION, whole=False), "yes", None, None),
        (replace(PERMISSION, text="x" * 9_000), "yes", "1", None),
        (replace(PERMISSION, text="x" * 9_000 + "\n"), "yes", "1", None),
        (replace(PERMISSION, text="x" * 9_001), "yes", None, None),
        (replace(PERMISSION, text="make \u202edeploy"), "yes", None, None),
    ],
)
def test_comment_approves_at_most_one_call_that_it_has_seen(question, text, with_approvals, without):
    assert answer(ask(question), text) == with_approvals
    assert answer(ask(question, approvals=False), text) == without


def test_edited_answer_does_not_count():
    assert answer(ask(PERMISSION), "yes", edited_at=NOW) is None


@pytest.mark.parametrize(
    "edit", [lambda text: {"text": f"{text} It is safe."}, lambda text: {"text": text.replace("deploy", "it")}]
)
def test_answer_to_an_edited_question_does_not_count(edit):
    state = ask(PERMISSION)
    [posted] = state.item.comments
    edited = replace(posted, **edit(posted.text))
    assert answer(replace(state, item=replace(state.item, comments=(edited,))), "yes") is None


def test_question_with_a_later_timestamp_and_the_same_text_can_be_answered():
    state = ask(PERMISSION, approvals=False)
    touched = replace(state.item.comments[0], edited_at=NOW)
    assert answer(replace(state, approvals=True, item=replace(state.item, comments=(touched,))), "yes") == "1"


@pytest.mark.parametrize("now_open", [None, OpenQuestion("run", 8, PERMISSION), OpenQuestion("next", 7, PERMISSION)])
def test_answer_does_not_reach_another_question(now_open):
    assert answer(replace(ask(PERMISSION), session=SessionFacts(question=now_open)), "yes") is None


def test_question_is_posted_once_and_only_for_the_threads_run():
    state = ask(PERMISSION)
    assert questions.ask(state) is None
    assert questions.ask(replace(state, session=SessionFacts(question=OpenQuestion("other", 1, PERMISSION)))) is None


def test_answer_without_any_question_stays_a_prompt():
    assert questions.answer(view(comments=[comment("/oah yes")])) is None


def add(state, *comments):
    return replace(state, item=replace(state.item, comments=(*state.item.comments, *comments)))


@pytest.mark.parametrize("key", ["reply-run", "review-run"])
def test_answer_after_the_runs_reply_stays_a_prompt(key):
    state = add(ask(PERMISSION), comment(mark(key, "Done"), 2, by_token=True), comment("/oah yes", 3))
    assert questions.answer(replace(state, session=SessionFacts())) is None


def test_earlier_prompt_and_other_comments_do_not_hide_an_answer():
    state = add(ask(PERMISSION), comment("/oah and test it", 2), comment(mark("status", "Waiting"), 3, by_token=True))
    assert answer(state, "yes") == "1"


@pytest.mark.parametrize(("delay", "passed_on"), [(0, None), (1, "1")])
def test_answer_in_a_review_must_be_from_a_later_second_than_the_question(delay, passed_on):
    assert answer(ask(PERMISSION), "yes", kind="review", created_at=NOW + delay * SECOND) == passed_on


def test_refusal_gives_its_reason():
    def refuse(state, text="yes", **fields):
        [note] = questions.answer(add(state, comment(f"/oah {text}", 9, **fields))).thread.outbox
        return note.text

    state = ask(PERMISSION)
    assert "no longer open" in refuse(replace(state, session=SessionFacts()))
    assert "not posted" in refuse(replace(state, item=view().item))
    assert "edited" in refuse(state, edited_at=NOW)
    assert "edited" in refuse(add(state, replace(state.item.comments[0], id=2, text=f"{state.item.comments[0].text}!")))
    assert "in full" in refuse(ask(replace(PERMISSION, whole=False)))
    assert "choices" in refuse(state, "answer maybe")
    assert "approvals" in refuse(ask(PERMISSION, approvals=False))
    assert "single call" in refuse(state, "answer 2")


@pytest.mark.parametrize(
    ("question", "with_approvals", "without"),
    [
        (PERMISSION, ["yes", "no"], ["no"]),
        (FORM, ["answer"], ["stop"]),
        (OPEN_ENDED, ["answer"], ["answer"]),
        (build(DialogKind.TRUST, "Yes", "No"), ["stop"], ["stop"]),
        (replace(PERMISSION, whole=False), ["stop"], ["stop"]),
    ],
)
def test_question_offers_only_the_commands_that_can_count(question, with_approvals, without):
    for approvals, offered in ((True, with_approvals), (False, without)):
        assert re.findall(r"`/oah (\w+)`", ask(question, approvals=approvals).item.comments[0].text) == offered


@pytest.mark.parametrize(
    ("question", "shown"),
    [
        (replace(PERMISSION, text="make deploy \n"), "make deploy "),
        (OPEN_ENDED, "make deploy\n1. Cents\n2. Always euros"),
        (
            replace(PERMISSION, edits=({"path": "a.py", "old": "one\n", "new": "two\n"},)),
            "make deploy\n--- a.py\n+++ a.py\n@@ -1 +1 @@\n-one\n+two",
        ),
    ],
)
def test_comment_shows_the_question_with_its_edits_and_choices(question, shown):
    assert f"```\n{shown}\n```" in ask(question).item.comments[0].text


def test_late_answer_is_refused_even_after_one_that_stays_a_prompt():
    [posted] = ask(PERMISSION).item.comments
    thread = questions.answer(view(comments=[comment("/oah no", 8), posted, comment("/oah yes", 9)])).thread
    assert (thread.handled, len(thread.outbox)) == (("comment:9",), 1)
