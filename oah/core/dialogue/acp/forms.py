"""Present an ACP form (an elicitation) as a series of questions, one for each field."""

from __future__ import annotations

import math
from typing import Any

from oah.core.dialogue.acp.fields import Json, get_list, get_object, get_text, get_value, has_extension
from oah.core.model.question import Choice, DialogKind, Question
from oah.errors import InvalidRequest

_FREE_TEXT_SUFFIXES = ("_custom", "_note")
"""Programs pair each list of choices with a text field of such a name."""
_CONFIRMATION = {"type": "boolean"}


class FormPrompt:
    """Collects the answers to a form. A form without fields is a confirmation."""

    def __init__(self, request: Json) -> None:
        self.is_async = has_extension(request, "delivery", "async")
        """Whether the model does not wait, and gets the answer as a further prompt."""
        self._message = get_text(request, "message")
        self._fields = get_object(request, "requestedSchema", "properties")
        self._text_fields = {
            key: key + end for key in self._fields for end in _FREE_TEXT_SUFFIXES if key + end in self._fields
        }
        self._open = [key for key in self._fields if key not in self._text_fields.values()] or [""]
        self._content: dict[str, Any] = {}

    @property
    def _field(self) -> Json:
        return get_object(self._fields, self._open[0]) if self._fields else _CONFIRMATION

    @property
    def question(self) -> Question:
        """The question for the next field."""
        field, options = self._field, _list_options(self._field)
        details = [
            f"{choice.words}: {text}" for choice, each in options.items() if (text := get_text(each, "description"))
        ]
        lines = [self._message, get_text(field, "title"), get_text(field, "description"), *details]
        multiple = field.get("type") == "array"
        return Question(
            name="ask-user",
            kind=DialogKind.QUESTION,
            text="\n".join(filter(None, lines)),
            choices=tuple(options),
            free=multiple or not options or self._open[0] in self._text_fields,
            multiple=multiple,
        )

    def answer(self, answer: str) -> Json | None:
        """Fill in the next field, and return the response after the last. Raises InvalidRequest `answer_unfit`."""
        key, question, options = self._open[0], self.question, _list_options(self._field)
        chosen, text = question.split_answer(answer)
        if text and key in self._text_fields:
            self._content[self._text_fields[key]] = text
        elif text and not options:
            self._content[key] = _convert(text, get_text(self._field, "type"))
        elif text or not chosen:
            raise InvalidRequest(f"{answer!r} does not identify a choice", code="answer_unfit")
        if values := [get_value(options[choice], "const") for choice in chosen]:
            self._content[key] = values if question.multiple else values[0]
        del self._open[0]
        if self._open:
            return None
        return {"action": "accept", "content": self._content} if self._content.pop("", True) else {"action": "decline"}


def _list_options(field: Json) -> dict[Choice, object]:
    source = get_object(field, "items") or field
    options = [
        *get_list(source, "oneOf"),
        *get_list(source, "anyOf"),
        *({"const": each} for each in get_list(source, "enum")),
    ]
    if field.get("type") == "boolean":
        options = [{"const": True, "title": "Yes"}, {"const": False, "title": "No"}]
    return {
        Choice(str(number), get_text(each, "title") or str(get_value(each, "const"))): each
        for number, each in enumerate(options, 1)
    }


def _convert(text: str, kind: str) -> object:
    if kind not in ("integer", "number"):
        return text
    try:
        if math.isfinite(float(text)):
            return int(text) if kind == "integer" else float(text)
    except ValueError:
        pass
    raise InvalidRequest(f"{text!r} is not a valid {kind}", code="answer_unfit")
