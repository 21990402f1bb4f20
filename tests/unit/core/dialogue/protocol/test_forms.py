"""Test how an agent's forms become questions and answers."""

import pytest

from oah.core.dialogue.protocol.forms import FormPrompt
from oah.errors import InvalidRequest


def test_form_converts_each_answer():
    fields = {
        "count": {"type": "integer"},
        "sure": {"type": "boolean"},
        "tags": {"type": "array", "items": {"enum": ["a", "b"]}},
    }
    form = FormPrompt({"message": "Details?", "requestedSchema": {"properties": fields}})
    with pytest.raises(InvalidRequest, match="not a valid integer"):
        form.answer("many")
    *_, response = map(form.answer, ["3", "no", "b, 1"])
    assert response == {"action": "accept", "content": {"count": 3, "sure": False, "tags": ["b", "a"]}}
    assert FormPrompt({"message": "Continue?"}).answer("no") == {"action": "decline"}


def fill_form(fields, answers):
    form = FormPrompt({"requestedSchema": {"properties": fields}})
    *earlier, response = map(form.answer, answers)
    assert not any(earlier)
    return response.get("content", response["action"])


TEXT, COLOURS = {"type": "string"}, {"type": "string", "enum": ["red", "blue"]}
CODEX_NOTE = {**TEXT, "_meta": {"codex": {"role": "user_note", "questionId": "shade"}}}


@pytest.mark.parametrize(
    ("fields", "answers", "result"),
    [
        ({"release": TEXT, "release_note": TEXT}, ["1.2", "d"], {"release": "1.2", "release_note": "d"}),
        ({"shade": COLOURS, "shade_note": TEXT}, ["red", "s"], {"shade": "red", "shade_note": "s"}),
        ({"shade": COLOURS, "shade_note1": CODEX_NOTE}, ["pale"], {"shade_note1": "pale"}),
        ({"question_0": COLOURS, "question_0_custom": TEXT}, ["pale"], {"question_0_custom": "pale"}),
        ({"a": TEXT, "b": {"type": "boolean", "default": False}}, ["/skip", "/skip"], {"b": False}),
        ({"a": TEXT, "b": COLOURS}, ["no", "/decline"], "decline"),
    ],
)
def test_form_response(fields, answers, result):
    assert fill_form(fields, answers) == result


@pytest.mark.parametrize(
    ("field", "wrong", "reason", "right"),
    [
        ({"type": "integer", "maximum": 5}, "99", "maximum of 5", "5"),
        ({**TEXT, "minLength": 3, "pattern": "("}, "ab", "shorter than 3", "abc"),
        ({**TEXT, "format": "email"}, "ann", "email", "ann@example.com"),
        ({"type": "array", "items": COLOURS, "maxItems": 1}, "1, 2", "more than 1", "2"),
        (TEXT, "/skip", "required", "text"),
    ],
)
def test_form_asks_again_with_the_reason(field, wrong, reason, right):
    form = FormPrompt({"requestedSchema": {"properties": {"a": field}, "required": ["a"]}})
    with pytest.raises(InvalidRequest):
        form.answer(wrong)
    assert reason in form.question.text.splitlines()[0]
    assert form.answer(right)["action"] == "accept"


@pytest.mark.parametrize(
    ("limit", "answer"),
    [({"pattern": r"^\p{L}{1,100}$"}, "1"), ({"pattern": "^a$"}, "b" * 1_001), ({"format": "regex"}, "(")],
    ids=["pattern", "answer", "format"],
)
def test_form_leaves_a_costly_limit_to_the_server(limit, answer):
    assert fill_form({"a": {**TEXT, **limit}}, [answer]) == {"a": answer}


def test_form_shows_the_default_and_limits():
    fields = {"count": {"type": "integer", "default": 3, "maximum": 5}}
    question = FormPrompt({"requestedSchema": {"properties": fields}}).question
    assert (question.text, question.choices[0].words) == ("maximum: 5", "(Use the default: 3)")
