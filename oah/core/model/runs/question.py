"""Questions that an agent asks the user through on-screen dialogs."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

MAX_QUESTION_CHARACTERS = 200_000
"""The longest text of a question. A longer permission request counts as incomplete."""
_YES = (
    *("yes", "allow", "allow once", "approve", "proceed", "yes, proceed", "yes, allow once", "accept", "y", "ok"),
    *("yes, i accept", "yes, manually approve edits", "use this mcp server", "trust all and continue"),
)
_NO = ("no", "deny", "reject", "cancel", "don't allow", "do not allow", "n")
_REFUSAL = re.compile(r"(?:no|n)\s*[,:;.-]\s*(\S.*)", re.IGNORECASE | re.DOTALL)
_REFUSING_LABEL = re.compile(rf"(?:{'|'.join(_NO)}|never)\b", re.IGNORECASE)
_SHORTCUT = re.compile(r" \((?:\w|esc|enter)\)$")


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
        whole: Whether `text` is the entire dialog and nothing else.
        edits: The `path`, `old` and `new` text of each file change to approve. Rules do not see them.
        multiple: Whether an answer may list several choices, separated by commas. Such a question is also `free`.
        commands: The exact shell commands that the question may be about, if known. They are not stored.
        takes_reason: Whether the program gets the reason for a refusal together with that refusal.
        rule: The name of the `ask` rule that demands a person's answer, if any.
    """

    name: str
    kind: DialogKind
    text: str
    choices: tuple[Choice, ...] = ()
    free: bool = False
    whole: bool = True
    multiple: bool = False
    edits: tuple[Mapping[str, str], ...] = ()
    commands: tuple[str, ...] = field(default=(), compare=False)
    takes_reason: bool = field(default=False, compare=False)
    rule: str = ""

    def match_choice(self, answer: str) -> Choice | None:
        """Match an answer to a choice by key, then label, then unique label prefix, ignoring case.

        `yes` and `no` also select the plain choice, whatever the program calls it.
        """
        normalized = " ".join(answer.split()).casefold()
        for choice in self.choices:
            if normalized == choice.key.casefold():
                return choice
        labels = [(choice, " ".join(choice.words.split()).casefold()) for choice in self.choices]
        for choice, words in labels:
            if normalized and normalized == words:
                return choice
        if normalized in ("yes", "no") and (plain := self.plain_choice(approve=normalized == "yes")):
            return plain
        prefix_matches = [choice for choice, words in labels if normalized and words.startswith(normalized)]
        return prefix_matches[0] if len(prefix_matches) == 1 else None

    def plain_choice(self, *, approve: bool) -> Choice | None:
        """Return the only choice that approves or refuses just this request, or None."""
        labels = {
            each: _SHORTCUT.sub("", " ".join(each.words.split()).casefold()).rstrip(".!") for each in self.choices
        }
        found = [choice for choice, label in labels.items() if label in (_YES if approve else _NO)]
        if not found and not approve:  # "No, and tell the agent what to do differently"
            found = [
                choice
                for choice, label in labels.items()
                if label.split(",")[0].split(" (")[0] in _NO or label.startswith("continue without ")
            ]
        return found[0] if len(found) == 1 else None

    def decline(self) -> str | None:
        """Return an answer that approves and chooses nothing, if the question allows one."""
        if self.free and self.kind is DialogKind.QUESTION:
            return "Nobody can answer. Continue with your own judgement and name the open question in your reply."
        refusal = self.plain_choice(approve=False)
        return None if refusal is None else refusal.key

    def order_choices(self) -> tuple[Choice, ...]:
        """Return a permission request's choices in ACP's order: yes, wider approvals, no and other refusals."""
        approval = self.plain_choice(approve=True)
        refusal = self.plain_choice(approve=False)
        if self.kind is not DialogKind.PERMISSION or approval is None or refusal is None:
            return self.choices
        others = [choice for choice in self.choices if choice not in (approval, refusal)]
        refusals = [choice for choice in others if _REFUSING_LABEL.match(choice.words)]
        return (approval, *(choice for choice in others if choice not in refusals), refusal, *refusals)

    def split_answer(self, answer: str) -> tuple[list[Choice], str]:
        """Return the choices that an answer begins with, and the free text after them."""
        if (single := self.match_choice(answer)) is not None:
            return [single], ""
        parts, chosen = answer.split(","), []
        while self.multiple and parts and (choice := self.match_choice(parts[0])) is not None:
            chosen.append(choice)
            del parts[0]
        return list(dict.fromkeys(chosen)), ",".join(parts).strip()

    def read_refusal(self, answer: str) -> str | None:
        """Return the reason in an answer such as `no, use logging` to a permission request, if it is not a choice."""
        match = _REFUSAL.fullmatch(answer.strip())
        return match[1] if match and self.kind is DialogKind.PERMISSION and not self.accepts(answer) else None

    def is_refusal(self, answer: str) -> bool:
        """Return whether an answer selects the plain refusal of a permission request."""
        choice = self.match_choice(answer)
        return self.kind is DialogKind.PERMISSION and choice is not None and choice == self.plain_choice(approve=False)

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
            **({"edits": list(self.edits)} if self.edits else {}),
            **({"multiple": True} if self.multiple else {}),
            **({"takes_reason": True} if self.takes_reason else {}),
            **({"rule": self.rule} if self.rule else {}),
            **({} if self.whole else {"incomplete": True}),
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
        whole=not document.get("incomplete"),
        edits=tuple(document.get("edits") or ()),
        multiple=bool(document.get("multiple")),
        takes_reason=bool(document.get("takes_reason")),
        rule=str(document.get("rule") or ""),
    )
