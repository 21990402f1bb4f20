"""Convert an answer to an agent's question into keystrokes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from oah.core.dialogue.input.injection import InjectionRules, sanitize_input
from oah.core.model.question import Question


@dataclass(frozen=True, slots=True)
class AnswerKeys:
    """Input to send as `text`, a pause, then `key`. Either part may be empty."""

    text: bytes = b""
    key: bytes = b""


def build_answer_keys(
    question: Question, answer: str, keys: Mapping[str, Mapping[str, str]], rules: InjectionRules
) -> AnswerKeys | None:
    """Return the keystrokes for an answer, or None if the question does not accept it.

    `keys` maps a dialog name and choice key to the input to type, which defaults to the choice key. Free text is
    sanitized, joined into one line and followed by the submit key.
    """
    choice = question.match_choice(answer)
    if choice is not None:
        return AnswerKeys(key=keys.get(question.name, {}).get(choice.key, choice.key).encode())
    line = " ".join(sanitize_input(answer).split())
    return AnswerKeys(line.encode("utf-8", "replace"), rules.submit) if question.free and line else None
