"""Describe an agent's question in plain text."""

import re
from collections.abc import Iterator, Mapping

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.parsing.patch import compare_texts
from oah.core.parsing.text import reveal_controls

_LASTING = re.compile(r"always|(?:don.t|do not|never) ask|(?:this|the) session", re.IGNORECASE)


def is_lasting(choice: Choice) -> bool:
    """Return whether a choice may approve more than one call."""
    return _LASTING.search(choice.words) is not None


def describe_question(question: Question) -> str:
    """Return a question as plain text, with its edits. Choices are listed unless it is a permission request."""
    choices = () if question.kind is DialogKind.PERMISSION else question.choices
    edits = (line for each in question.edits for line in _describe_edit(each))
    return "\n".join([question.text, *edits, *(f"{each.key}. {each.words}" for each in choices)]).rstrip("\n")


def _describe_edit(edit: Mapping[str, str]) -> Iterator[str]:
    return map(reveal_controls, compare_texts(edit["old"], edit["new"], edit["path"]))
