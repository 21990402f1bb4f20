"""Convert questions and attached files, which both programs treat alike."""

from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_list, get_text


@dataclass(frozen=True, slots=True)
class ModelQuestion:
    """A question that the model asks the user. Each option is a label, or an object with `label` and `description`."""

    text: str
    options: Sequence[object]
    multiple: bool = False


def build_form(questions: Sequence[ModelQuestion]) -> Json:
    """Return a form with one field for each question. A question with options also takes free text."""
    fields: dict[str, Json] = {}
    for number, question in enumerate(questions):
        choices = [
            {"const": get_text(each, "label") or get_text(each), "description": get_text(each, "description")}
            for each in question.options
        ]
        kind: Json = {"type": "string", "oneOf": choices}
        if question.multiple:
            kind = {"type": "array", "items": {"anyOf": choices}}
        fields[f"question_{number}"] = {"title": question.text, **kind}
        if choices:
            fields[f"question_{number}_custom"] = {"type": "string"}
    return {"requestedSchema": {"properties": fields}}


def read_answers(response: Json, number: int) -> list[str]:
    """Return the chosen labels and the free text that answer one question of a form from `build_form`."""
    key = f"question_{number}"
    chosen = get_list(response, "content", key) or [get_text(response, "content", key)]
    return [str(each) for each in (*chosen, get_text(response, "content", f"{key}_custom")) if each]


def quote_file(block: Json) -> str:
    """Return the text for an attached file that is not an image: its content, or else a link."""
    if uri := get_text(block, "resource", "uri"):
        return f'<context ref="{uri}">\n{get_text(block, "resource", "text")}\n</context>'
    return f"[@{get_text(block, 'name')}]({get_text(block, 'uri')})"
