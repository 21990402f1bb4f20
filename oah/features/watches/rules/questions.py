"""Post an agent's question as a comment, and decide whether a writer's comment answers it.

An answer counts only if its author can have seen exactly what it approves.
"""

from dataclasses import replace

from oah.core.model.forges.forge import Comment, Item
from oah.core.model.runs.question import DialogKind, Question
from oah.core.parsing.forge_text import defuse, fence, printable
from oah.core.policy.runs.question_texts import describe_question, is_lasting
from oah.features.watches.model import Note, OpenQuestion, Order
from oah.features.watches.rules import requests
from oah.features.watches.rules.view import Action, Record, ThreadView, respond

_MAX_CHARACTERS = 9_000
_PREFIX = "question-"
_ELSEWHERE = "Answer it in the console or with `oah run input`, or comment `/oah stop`."


class _Refused(Exception):
    """A comment is not a valid answer. The message completes a sentence that says why."""


def ask(view: ThreadView) -> Action | None:
    """Queue a new comment with the question of the thread's run. An edit of the status would notify nobody."""
    thread = view.thread
    asked = view.working.question
    if asked is None or asked.run_id != thread.run_id or _key(asked) in thread.handled:
        return None
    note = Note(_key(asked), _write(asked.question, approvals=view.approvals))
    return Record(replace(thread, handled=(*thread.handled, note.key), outbox=(*thread.outbox, note)))


def answer(view: ThreadView) -> Action | None:
    """Order an answer, or say why it does not count. If no question is open or was just asked, it stays a prompt."""
    thread = view.thread
    for comment in (each.comment for each in view.requests if each.comment and each.is_answer):
        posted = _find_question_before(view.item, comment)
        if posted is None and view.working.question is None:
            continue
        try:
            order = _read_order(view, comment, posted)
        except _Refused as refusal:
            return respond(thread, (comment.key,), f"OAH did not pass on the answer, because {refusal}")
        return Record(replace(thread, handled=(*thread.handled, comment.key), orders=(*thread.orders, order)))
    return None


def _key(asked: OpenQuestion) -> str:
    return f"{_PREFIX}{asked.run_id}-{asked.number}"


def _find_question_before(item: Item, comment: Comment) -> Comment | None:
    """Return the last question before a comment, unless a run's reply lies between them."""
    for each in reversed(item.comments[: item.comments.index(comment)]):
        key = requests.read_own_key(each) or ""
        if key.startswith(("reply-", "review-")):
            return None
        # Within one second, only comments of the same kind have a known order.
        if key.startswith(_PREFIX) and (each.kind == comment.kind or each.created_at < comment.created_at):
            return each
    return None


def _read_order(view: ThreadView, comment: Comment, posted: Comment | None) -> Order:
    asked = view.working.question
    if asked is None:
        raise _Refused("the question is no longer open.")
    if posted is None or requests.read_own_key(posted) != _key(asked):
        raise _Refused("the open question was not posted here before it.")
    if comment.edited_at is not None:
        raise _Refused("it was edited. Answer in a new comment.")
    if not _is_unchanged(posted, asked):
        raise _Refused(f"the question's comment was edited. {_ELSEWHERE}")
    if not _fits(asked.question):
        raise _Refused(f"a comment cannot show the question in full. {_ELSEWHERE}")
    text = _choose(asked.question, requests.read_answer(comment), approvals=view.approvals)
    return Order(run_id=asked.run_id, by=comment.author.login, question=asked.number, answer=text)


def _is_unchanged(posted: Comment, asked: OpenQuestion) -> bool:
    """Compare a question's comment with its text. GitLab also changes the timestamp for a reply or a reaction."""
    texts = (_write(asked.question, approvals=each) for each in (True, False))  # The watch's setting may have changed.
    return posted.text.rstrip() in (requests.mark(_key(asked), each) for each in texts)


def _choose(question: Question, text: str, *, approvals: bool) -> str:
    """Return the key of the chosen option, or the free text."""
    if not question.accepts(text):
        raise _Refused("it is not one of the question's choices.")
    choice = question.match_choice(text)
    # Only a question that takes free text is known not to be an approval, which a program can also present as a form.
    is_open_ended = question.kind is DialogKind.QUESTION and question.free
    if is_open_ended or (choice is not None and choice == question.plain_choice(approve=False)):
        return text if choice is None else choice.key
    if not approvals:
        raise _Refused(f"this watch does not accept approvals in comments. {_ELSEWHERE}")
    is_single = question.kind is DialogKind.PERMISSION and choice == question.plain_choice(approve=True)
    if choice is None or is_lasting(choice) or not (is_single or question.kind is DialogKind.QUESTION):
        raise _Refused("a comment can approve only a single call.")
    return choice.key


def _fits(question: Question) -> bool:
    text = describe_question(question)
    return question.whole and len(text) <= _MAX_CHARACTERS and printable(text) == text


def _write(question: Question, *, approvals: bool) -> str:
    return f"{_quote(question)}\n\n{_explain(question, approvals=approvals)}"


def _quote(question: Question) -> str:
    return f"The agent asks:\n\n{defuse(fence(printable(describe_question(question)[:_MAX_CHARACTERS])))}"


def _explain(question: Question, *, approvals: bool) -> str:
    if not _fits(question):
        return f"A comment cannot show this question in full. {_ELSEWHERE}"
    if question.kind is DialogKind.QUESTION and (question.free or approvals):
        return "Comment `/oah answer` followed by your answer."
    if question.kind is not DialogKind.PERMISSION:
        return _ELSEWHERE
    if approvals:
        return "Comment `/oah yes` to allow this call once, or `/oah no`."
    return "Approve it in the console or with `oah run input`, or comment `/oah no`."
