"""What to type for an answer to a question."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from oah.core.dialogue.injection import InjectionRules, sanitize_input
from oah.core.model.question import Question


@dataclass(frozen=True, slots=True)
class AnswerKeys:
    """`text` first, then, after a pause, `key`; either may be empty."""

    text: bytes = b""
    key: bytes = b""


def build_answer_keys(
    question: Question, answer: str, keys: Mapping[str, Mapping[str, str]], rules: InjectionRules
) -> AnswerKeys | None:
    """None: it is no answer. `keys`: dialog name → choice key → what to type; without an entry the choice's key. Free
    text is one line, harmless, and followed by the submit key."""
    choice = question.match_choice(answer)
    if choice is not None:
        return AnswerKeys(key=keys.get(question.name, {}).get(choice.key, choice.key).encode())
    line = " ".join(sanitize_input(answer).split())
    return AnswerKeys(line.encode("utf-8", "replace"), rules.submit) if question.free and line else None
