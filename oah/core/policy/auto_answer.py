"""Decide whether a rule answers an agent's question or a user must answer it.

Deny rules take precedence, then workspace rules, then profile rules, each in order. The user is asked if no rule
matches, or if the rule's answer does not identify exactly one choice. Rules never answer login or fatal dialogs, and
apply to unrecognised dialogs only if they list `unknown`.

Patterns see only the dialog's own lines, so a prompt cannot imitate a question. If those lines cannot be isolated and
an applicable rule has a pattern, the user is asked.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Protocol

from oah.core.model.question import Choice, DialogKind, Question
from oah.core.parsing.names import did_you_mean, normalize_name
from oah.errors import InvalidRequest

UNKNOWN = "unknown"
"""The name given to a dialog that the profile does not recognize."""
MAX_ANSWER_RULES = 100
MAX_PATTERN_LENGTH = 1_000
"""Maximum characters in a pattern."""
_YES = ("yes", "allow", "allow once", "approve", "proceed", "yes, proceed", "yes, allow once", "accept", "y", "ok")
_NO = ("no", "deny", "reject", "cancel", "don't allow", "do not allow", "n")


class Pattern(Protocol):
    """A compiled RE2 pattern."""

    def search(self, text: str, /) -> object: ...


Compile = Callable[[str], Pattern]
"""Compiles a pattern, raising `InvalidRequest` if RE2 rejects it."""


class Action(StrEnum):
    """The action that a matching rule takes."""

    ASK = "ask"
    ALLOW = "allow"
    DENY = "deny"


@dataclass(frozen=True, slots=True)
class Rule:
    """An automatic answer rule.

    A question must match each of `names`, `kinds` and `pattern` that is set. `answer` is a choice's key or label; None
    selects the plain yes or no choice.
    """

    action: Action
    name: str
    names: tuple[str, ...] = ()
    kinds: tuple[DialogKind, ...] = ()
    pattern: Pattern | None = None
    answer: str | None = None

    def matches(self, question: Question) -> bool:
        """Return whether the question matches the rule's names, kinds and pattern."""
        if not self.applies_to(question):
            return False
        return self.pattern is None or any(self.pattern.search(line) for line in question.text.splitlines())

    def applies_to(self, question: Question) -> bool:
        """Return whether the question matches the rule's names and kinds, ignoring its pattern."""
        if self.names and question.name not in self.names:
            return False
        if question.name == UNKNOWN and UNKNOWN not in self.names:
            return False
        return not self.kinds or question.kind in self.kinds


@dataclass(frozen=True, slots=True)
class Rules:
    """Workspace and profile rules, in evaluation order."""

    workspace: tuple[Rule, ...] = ()
    profile: tuple[Rule, ...] = ()


ASK_ALWAYS = Rules()


@dataclass(frozen=True, slots=True)
class AskUser:
    """Forward the question to a user."""


@dataclass(frozen=True, slots=True)
class Approve:
    """Approve the request by selecting the choice with key `choice`."""

    choice: str
    rule: str


@dataclass(frozen=True, slots=True)
class Deny:
    """Deny the request by selecting the choice with key `choice`."""

    choice: str
    rule: str


Decision = AskUser | Approve | Deny


def decide(question: Question, rules: Rules) -> Decision:
    """Decide whether to approve, deny or forward a question."""
    if question.kind.is_blocking:
        return AskUser()
    applicable = [rule for rule in (*rules.workspace, *rules.profile) if rule.applies_to(question)]
    if not question.whole and any(rule.pattern is not None for rule in applicable):
        return AskUser()
    matching = [rule for rule in applicable if rule.matches(question)]
    denying = [rule for rule in matching if rule.action is Action.DENY]
    if not matching:
        return AskUser()
    rule = (denying or matching)[0]
    choice = None if rule.action is Action.ASK else _select_choice(question, rule)
    if choice is None:
        return AskUser()
    return Deny(choice.key, rule.name) if rule.action is Action.DENY else Approve(choice.key, rule.name)


def _select_choice(question: Question, rule: Rule) -> Choice | None:
    if rule.answer is not None:
        return question.match_choice(rule.answer)
    plain = _NO if rule.action is Action.DENY else _YES
    found = [choice for choice in question.choices if _normalize_label(choice.words) in plain]
    if not found and rule.action is Action.DENY:  # "No, and tell the agent what to do differently (esc)"
        found = [
            choice
            for choice in question.choices
            if _normalize_label(choice.words).split(",")[0].split(" (")[0] in plain
        ]
    return found[0] if len(found) == 1 else None


def _normalize_label(words: str) -> str:
    return " ".join(words.split()).casefold().rstrip(".!")


_KEYS = {"action", "name", "names", "kinds", "matches", "answer"}


def parse_answer_rules(tables: Sequence[Mapping[str, Any]], compile_: Compile, *, source: str) -> tuple[Rule, ...]:
    """Parse a profile's `[[answers]]` tables or a workspace's `answers`.

    Raises:
        InvalidRequest: With code `invalid_answers`, naming the rule.
    """
    if len(tables) > MAX_ANSWER_RULES:
        raise InvalidRequest(f"{source}: at most {MAX_ANSWER_RULES} answer rules are allowed", code="invalid_answers")
    return tuple(_parse_rule(table, compile_, f"{source} {n}") for n, table in enumerate(tables, 1))


def normalize_answer_rule(rule: Any) -> Any:
    """Fold the spelling of a rule's keys, action and kinds. Invalid parts are left for `parse_answer_rules`."""
    if not isinstance(rule, Mapping):
        return rule
    table = {normalize_name(key): value for key, value in rule.items()}
    if isinstance(table.get("action"), str):
        table["action"] = normalize_name(table["action"])
    if isinstance(table.get("kinds"), list):
        table["kinds"] = [normalize_name(kind) if isinstance(kind, str) else kind for kind in table["kinds"]]
    return table


def _parse_rule(table: Mapping[str, Any], compile_: Compile, source: str) -> Rule:
    if not isinstance(table, Mapping):
        raise _invalid(source, "expected a table or JSON object")
    unknown = sorted(set(table) - _KEYS)
    if unknown:
        raise _invalid(source, f"unknown key {unknown[0]!r}{did_you_mean(unknown[0], _KEYS)}")
    action, kinds = table.get("action"), _get_strings(table, "kinds", source)
    if action not in list(Action):
        raise _invalid(source, f"action must be one of {', '.join(Action)}")
    invalid_kinds = [kind for kind in kinds if kind not in set(DialogKind)]
    if invalid_kinds:
        raise _invalid(source, f"kind {invalid_kinds[0]!r} must be one of {', '.join(DialogKind)}")
    names = _get_strings(table, "names", source)
    matches = _get_string(table, "matches", source)
    if not (names or kinds or matches is not None):
        raise _invalid(source, "select questions with at least one of names, kinds or matches")
    return Rule(
        action=Action(action),
        name=_get_string(table, "name", source) or source,
        names=names,
        kinds=tuple(DialogKind(kind) for kind in kinds),
        pattern=None if matches is None else compile_(matches),
        answer=_get_string(table, "answer", source),
    )


def _get_string(table: Mapping[str, Any], key: str, source: str) -> str | None:
    value = table.get(key)
    if value is None:
        return None
    if not isinstance(value, str) or not 0 < len(value) <= MAX_PATTERN_LENGTH:
        raise _invalid(source, f"{key} must be a string of 1 to {MAX_PATTERN_LENGTH} characters")
    return value


def _get_strings(table: Mapping[str, Any], key: str, source: str) -> tuple[str, ...]:
    value = table.get(key, ())
    if not isinstance(value, list | tuple) or not all(isinstance(each, str) and each for each in value):
        raise _invalid(source, f"{key} must be a list of strings")
    return tuple(value)


def _invalid(source: str, reason: str) -> InvalidRequest:
    owner, _, number = source.rpartition(" ")
    return InvalidRequest(f"{owner} answer rule {number}: {reason}", code="invalid_answers")
