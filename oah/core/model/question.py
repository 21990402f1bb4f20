"""Questions that an agent asks the user through on-screen dialogs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any


class DialogKind(StrEnum):
    """The purpose of a dialog."""

    PERMISSION = "permission"
    TRUST = "trust"
    QUESTION = "question"
    LOGIN = "login"
    UPDATE = "update"
    FATAL = "fatal"

    @property
    def is_blocking(self) -> bool:
        """Whether the dialog reports a setup problem or fatal error that no answer can resolve."""
        return self in (DialogKind.LOGIN, DialogKind.FATAL)


@dataclass(frozen=True, slots=True)
class Choice:
    """A choice in a dialog, with its key and label (`words`)."""

    key: str
    words: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A question from an agent.

    Attributes:
        name: Name of the matching dialog rule, or `unknown`.
        text: The dialog's lines.
        free: Whether free text is accepted. If so, `choices` may be empty.
        whole: Whether `text` is the entire dialog and nothing else. Not persisted.
    """

    name: str
    kind: DialogKind
    text: str
    choices: tuple[Choice, ...] = ()
    free: bool = False
    whole: bool = True

    def match_choice(self, answer: str) -> Choice | None:
        """Match an answer to a choice by key, then label, then unique label prefix, ignoring case."""
        normalized = " ".join(answer.split()).casefold()
        for choice in self.choices:
            if normalized == choice.key.casefold():
                return choice
        labels = [(choice, " ".join(choice.words.split()).casefold()) for choice in self.choices]
        for choice, words in labels:
            if normalized and normalized == words:
                return choice
        prefix_matches = [choice for choice, words in labels if normalized and words.startswith(normalized)]
        return prefix_matches[0] if len(prefix_matches) == 1 else None

    def accepts(self, answer: str) -> bool:
        """Return whether the answer is valid for this question."""
        return self.match_choice(answer) is not None or (self.free and bool(answer.strip()))

    def to_dict(self) -> dict[str, Any]:
        """Serialize for storage and API responses."""
        choices = [{"key": each.key, "words": each.words} for each in self.choices]
        return {
            "name": self.name,
            "kind": self.kind.value,
            "text": self.text,
            "choices": choices,
            "free": self.free,
        }


def question_from_dict(document: Mapping[str, Any]) -> Question:
    """Deserialize the output of `Question.to_dict`, ignoring unknown fields."""
    kind = document.get("kind")
    return Question(
        name=str(document.get("name") or "unknown"),
        kind=DialogKind(kind) if kind in set(DialogKind) else DialogKind.QUESTION,
        text=str(document.get("text") or ""),
        choices=tuple(Choice(str(each["key"]), str(each["words"])) for each in document.get("choices") or ()),
        free=bool(document.get("free")),
    )
