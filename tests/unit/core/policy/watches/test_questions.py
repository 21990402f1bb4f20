"""Which comments answer an agent's question."""

from dataclasses import replace

import pytest

from oah.core.model.question import Choice, DialogKind, Question
from oah.core.model.watch import OpenQuestion, Order, SessionFacts
from oah.core.policy.watches import questions
from oah.core.policy.watches.requests import mark
from tests.support.watch_views import NOW, comment, view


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
        (replace(PERMISSION, text="x" * 9_001), "yes", None, None),
        (replace(PERMISSION, text="make \u202edeploy"), "yes", None, None),
    ],
)
def test_comment_approves_at_most_one_call_that_it_has_seen(question, text, with_approvals, without):
    assert answer(ask(question), text) == with_approvals
    assert answer(ask(question, approvals=False), text) == without


def test_edited_answer_does_not_count():
    assert answer(ask(PERMISSION), "yes", edited_at=NOW) is None


@pytest.mark.parametrize("edit", [lambda text: {"edited_at": NOW}, lambda text: {"text": text.replace("deploy", "it")}])
def test_answer_to_an_edited_question_does_not_count(edit):
    state = ask(PERMISSION)
    [posted] = state.item.comments
    edited = replace(posted, **edit(posted.text))
    assert answer(replace(state, item=replace(state.item, comments=(edited,))), "yes") is None


@pytest.mark.parametrize("now_open", [None, OpenQuestion("run", 8, PERMISSION), OpenQuestion("next", 7, PERMISSION)])
def test_answer_does_not_reach_another_question(now_open):
    assert answer(replace(ask(PERMISSION), session=SessionFacts(question=now_open)), "yes") is None


def test_question_is_posted_once_and_only_for_the_threads_run():
    state = ask(PERMISSION)
    assert questions.ask(state) is None
    assert questions.ask(replace(state, session=SessionFacts(question=OpenQuestion("other", 1, PERMISSION)))) is None


def test_answer_without_any_question_stays_a_prompt():
    assert questions.answer(view(comments=[comment("/oah yes")])) is None
