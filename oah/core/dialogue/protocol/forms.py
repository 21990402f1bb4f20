"""Present a form (an elicitation) as a series of questions, one for each field."""

import json
import math
import re
from typing import Any

from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text, get_value, has_extension
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.parsing.plain_schema import is_plain
from oah.core.parsing.structured_output import compile_schema
from oah.errors import InvalidRequest

# Any unique prefix of a label selects its choice, so these labels must not begin like an ordinary answer.
_SKIP = Choice("/skip", "(Skip this field)")
_DECLINE = Choice("/decline", "(Decline to answer)")
FORM_ACTIONS = (_SKIP.key, _DECLINE.key)
"""The keys of the choices that are not values of a field."""

_UNMARKED_TEXT_FIELD = re.compile(r"(question_\d+)_custom")
_MAX_MATCHED_CHARACTERS = 1_000
_CONFIRMATION = {"type": "boolean"}
_LIMITS = ("minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "pattern", "format")


class FormPrompt:
    """Collects the answers to a form. A form without fields is a confirmation."""

    def __init__(self, request: Json) -> None:
        self.is_async = has_extension(request, "delivery", "async")
        """Whether the model does not wait, and gets the answer as a further prompt."""
        self._message = get_text(request, "message")
        self._fields = get_object(request, "requestedSchema", "properties")
        self._required = get_list(request, "requestedSchema", "required")
        self._text_fields = {
            owner: key
            for key in self._fields
            if key not in self._required and _list_options(get_object(self._fields, owner := self._find_owner(key)))
        }
        self._open = [key for key in self._fields if key not in self._text_fields.values()] or [""]
        self._content: dict[str, Any] = {}
        self._rejection = ""

    def _find_owner(self, key: str) -> str:
        """Return the key of the multiple-choice field for which the field `key` holds a free-text answer.

        The result is empty if `key` is an independent field.
        """
        for vendor in get_object(self._fields, key, "_meta").values():
            if get_text(vendor, "role") == "user_note":
                return get_text(vendor, "questionId")
        return match[1] if (match := _UNMARKED_TEXT_FIELD.fullmatch(key)) else ""

    @property
    def _field(self) -> Json:
        return get_object(self._fields, self._open[0]) if self._fields else _CONFIRMATION

    @property
    def question(self) -> Question:
        """The question for the next field. It starts with the reason if the last answer was rejected."""
        key, field, options = self._open[0], self._field, _list_options(self._field)
        details = [
            f"{choice.words}: {text}" for choice, each in options.items() if (text := get_text(each, "description"))
        ]
        title = get_text(field, "title") or (key if len(self._fields) - len(self._text_fields) > 1 else "")
        limits = ", ".join(f"{name}: {value}" for name, value in _get_limits(field).items())
        lines = [self._rejection, self._message, title, get_text(field, "description"), limits, *details]
        multiple = field.get("type") == "array"
        return Question(
            name="ask-user",
            kind=DialogKind.QUESTION,
            text="\n".join(filter(None, lines)),
            choices=(*options, *self._list_actions()),
            free=multiple or not options or key in self._text_fields,
            multiple=multiple,
        )

    def _list_actions(self) -> list[Choice]:
        if not self._fields:
            return []
        if (default := self._field.get("default")) is not None:
            return [Choice(_SKIP.key, f"(Use the default: {json.dumps(default, ensure_ascii=False)})"), _DECLINE]
        return [_DECLINE] if self._open[0] in self._required else [_SKIP, _DECLINE]

    def answer(self, answer: str) -> Json | None:
        """Fill in the next field, and return the response after the last. Raises InvalidRequest `answer_unfit`."""
        chosen, text = self.question.split_answer(answer)
        if _DECLINE in chosen:
            return {"action": "decline"}
        try:
            self._content |= self._read_values(chosen, text)
        except ValueError as error:
            self._rejection = f"The answer was rejected: {error}"
            raise InvalidRequest(str(error), code="answer_unfit") from None
        self._rejection = ""
        del self._open[0]
        if self._open:
            return None
        return {"action": "accept", "content": self._content} if self._content.pop("", True) else {"action": "decline"}

    def _read_values(self, chosen: list[Choice], text: str) -> dict[str, object]:
        """Return the form's values for one answer. Raises ValueError."""
        key, field, options = self._open[0], self._field, _list_options(self._field)
        if text == _SKIP.key:
            raise ValueError("this field is required")
        if any(choice.key == _SKIP.key for choice in chosen):
            if text or len(chosen) > 1:
                raise ValueError(f"{_SKIP.key} cannot be combined with other answers")
            return {} if field.get("default") is None else {key: field["default"]}
        content: dict[str, object] = {}
        if text and key in self._text_fields:
            content[self._text_fields[key]] = text
        elif text and not options:
            content[key] = _convert(text, get_text(field, "type"))
        elif text or not chosen:
            raise ValueError(f"{text!r} does not identify a choice")
        if values := [get_value(options[choice], "const") for choice in chosen]:
            content[key] = values if field.get("type") == "array" else values[0]
        _check_limits(content.get(key), field)
        return content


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
    raise ValueError(f"{text!r} is not a valid {kind}")


def _get_limits(field: Json) -> dict[str, object]:
    return {name: field[name] for name in _LIMITS if field.get(name) is not None}


def _check_limits(value: object, field: Json) -> None:
    """Raise ValueError for a value outside the field's limits. An invalid or costly limit is left to the server."""
    for name, limit in _get_limits(field).items():
        schema = {"$schema": "http://json-schema.org/draft-07/schema#", name: limit}  # Draft 7 validates `format`.
        is_long_match = name == "pattern" and len(str(value)) > _MAX_MATCHED_CHARACTERS
        if is_long_match or limit == "regex" or not is_plain(schema):
            continue
        try:
            validator = compile_schema(schema)
        except ValueError:
            continue
        for error in validator.iter_errors(value):
            raise ValueError(error.message)
