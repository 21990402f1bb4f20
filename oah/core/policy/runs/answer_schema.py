"""Parse the answer rules of a profile or workspace."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Self

from pydantic import Field, model_validator

from oah.core.model.runs.question import DialogKind
from oah.core.parsing.names import normalize_name
from oah.core.parsing.validation import Schema, validate
from oah.core.policy.runs.auto_answer import Action, Compile, Rule
from oah.errors import InvalidRequest

MAX_ANSWER_RULES = 100
_Text = Annotated[str | None, Field(min_length=1, max_length=1_000, description="a string of 1 to 1000 characters")]


class AnswerTable(Schema):
    """One rule that [answers questions](../how-to/answer-agents.md). It needs `names`, `kinds` or `matches`."""

    action: Action = Field(strict=False)
    """What to do with a matching question."""
    name: _Text = None
    """Name to show in events."""
    names: Sequence[Annotated[str, Field(min_length=1)]] = ()
    """Dialogs to which the rule applies."""
    kinds: Sequence[Annotated[DialogKind, Field(strict=False)]] = ()
    """Kinds to which the rule applies."""
    matches: _Text = None
    """Pattern for one line of the question."""
    answer: _Text = None
    """Key or label of a choice, instead of the plain yes or no."""

    @model_validator(mode="after")
    def _require_selector(self) -> Self:
        if not (self.names or self.kinds or self.matches):
            raise ValueError("select questions with at least one of names, kinds or matches")
        return self


def parse_answer_rules(tables: Sequence[Mapping[str, Any]], compile_: Compile, *, source: str) -> tuple[Rule, ...]:
    """Parse a profile's `[[answers]]` or a workspace's `answers`. Raises InvalidRequest `invalid_answers`."""
    if len(tables) > MAX_ANSWER_RULES:
        raise InvalidRequest(f"{source}: at most {MAX_ANSWER_RULES} answer rules are allowed", code="invalid_answers")
    rules = []
    for number, table in enumerate(tables, 1):
        rule = validate(AnswerTable, table, where=f"{source} answer rule {number}", code="invalid_answers")
        name, pattern = rule.name or f"{source} {number}", compile_(rule.matches) if rule.matches else None
        rules.append(Rule(rule.action, name, tuple(rule.names), tuple(rule.kinds), pattern, rule.answer))
    return tuple(rules)


def normalize_answer_rule(rule: Any) -> Any:
    """Normalize the spelling of a rule's keys, action and kinds. Invalid parts are left for `parse_answer_rules`."""
    if not isinstance(rule, Mapping):
        return rule
    table = {normalize_name(key): value for key, value in rule.items()}
    if isinstance(table.get("action"), str):
        table["action"] = normalize_name(table["action"])
    if isinstance(table.get("kinds"), list):
        table["kinds"] = [normalize_name(kind) if isinstance(kind, str) else kind for kind in table["kinds"]]
    return table
