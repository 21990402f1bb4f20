"""Decide which answers to an agent's question Slack may give.

An approval counts only if the thread has shown exactly what it approves, and only for that one call.
"""

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.parsing.forge_text import printable
from oah.core.policy.runs.question_texts import describe_question, is_lasting
from oah.errors import InvalidRequest

MAX_SECTION_CHARACTERS = 3_000
_MAX_BUTTONS = 25
_MAX_LABEL_CHARACTERS = 75
_NOT_A_CHOICE = "That is not one of the question's choices. Use its buttons."
_HOW_TO_REFUSE = ' To refuse with a reason, mention me with "answer no," and the reason.'


def is_shown_whole(question: Question) -> bool:
    """Return whether a post can show all of a question."""
    text = describe_question(question)
    return question.whole and len(text) <= MAX_SECTION_CHARACTERS and printable(text) == text


def list_buttons(question: Question) -> list[Choice]:
    """Return the choices that get a button, each with its label."""
    if question.kind is DialogKind.PERMISSION:
        allowed = _list_allowed(question)
        labels = {question.plain_choice(approve=True): "Allow", question.plain_choice(approve=False): "Refuse"}
        return [Choice(each.key, label) for each, label in labels.items() if each in allowed and each is not None]
    choices = [] if question.multiple else _list_allowed(question)[:_MAX_BUTTONS]
    return [Choice(each.key, each.words[:_MAX_LABEL_CHARACTERS] or each.key) for each in choices]


def takes_text(question: Question) -> bool:
    """Return whether any text answers a question. Only such a question is known not to be an approval."""
    return question.kind is DialogKind.QUESTION and question.free


def choose_answer(question: Question, text: str) -> tuple[str, str | None]:
    """Return the input for a person's answer, and the reason of a refusal. Raises InvalidRequest."""
    if not text:
        raise InvalidRequest('Your answer is empty. Write it after the word "answer".')
    reason = question.read_refusal(text)
    choice = question.plain_choice(approve=False) if reason else question.match_choice(text)
    if takes_text(question):
        return text if choice is None else choice.key, None
    if choice is None:
        raise InvalidRequest(_NOT_A_CHOICE + (_HOW_TO_REFUSE if question.kind is DialogKind.PERMISSION else ""))
    if choice not in _list_allowed(question):
        raise InvalidRequest("I can't take that answer from Slack. Give it in the console.")
    return choice.key, reason


def _list_allowed(question: Question) -> list[Choice]:
    refusal = question.plain_choice(approve=False)
    if not (is_shown_whole(question) and question.kind in (DialogKind.PERMISSION, DialogKind.QUESTION)):
        return [each for each in question.choices if each == refusal]
    if question.kind is DialogKind.PERMISSION:
        return [each for each in question.choices if each in (question.plain_choice(approve=True), refusal)]
    return [each for each in question.choices if takes_text(question) or not is_lasting(each)]
