"""Test how replies are selected from a headless agent's output."""

import json

import pytest

from oah.core.parsing.json_paths import parse_documents, parse_selector

LINES = "\n".join(
    [
        "a warning that is no document",
        json.dumps({"type": "thread.started", "thread_id": "t-1"}),
        json.dumps({"type": "item.completed", "item": {"type": "reasoning", "text": "hm"}}),
        json.dumps({"type": "item.completed", "item": {"type": "agent_message", "text": "first"}}),
        json.dumps({"type": "item.completed", "item": {"type": "agent_message", "text": "last"}}),
        json.dumps({"type": "item.completed", "item": {"type": "reasoning", "text": "done"}}),
    ]
)


@pytest.mark.parametrize(
    ("where", "found"),
    [
        ("item.text if item.type=agent_message", "last"),
        ("thread_id if type=thread.started", "t-1"),
        ("thread_id", "t-1"),
        ("item.text", "done"),
        ("item.text if item.type=nothing", None),
        ("nothing.at.all", None),
        ("item.text if type=item.completed and item.text^=fir", "first"),
    ],
)
def test_selector_uses_last_matching_document(where: str, found: str | None) -> None:
    place = parse_selector(where)
    assert place is not None
    assert place.extract(parse_documents(LINES)) == found


def test_selector_traverses_lists_and_joins_text() -> None:
    document = {"message": {"role": "assistant", "content": [{"type": "text", "text": "one"}, {"text": "two"}, {}]}}
    place = parse_selector("message.content.text if message.role=assistant")
    assert place is not None
    assert place.extract([document]) == "one\ntwo"


@pytest.mark.parametrize(
    "text",
    [
        '[{"a": 1}, {"b": 2}]',
        '{"a": 1}\n{"b": 2}\n',
        'noise\n[\n  {"a": 1},\n  {"b": 2}\n]',
        'x\n{"a": 1}\ny\n{"b": 2}',
    ],
)
def test_json_arrays_and_lines_are_parsed_amid_noise(text: str) -> None:
    assert parse_documents(text) == ({"a": 1}, {"b": 2})


@pytest.mark.parametrize("text", ["", "words", "{", "[" * 100_000, '{"a": '])
def test_invalid_json_yields_no_documents(text: str) -> None:
    assert parse_documents(text) == ()


def test_selector_condition_matches_booleans() -> None:
    place = parse_selector("result if is_error=true")
    assert place is not None
    assert place.extract([{"result": "bad", "is_error": True}]) == "bad"
    assert place.extract([{"result": "good", "is_error": False}]) is None


@pytest.mark.parametrize("text", ["a..b", "a if b", ".a"])
def test_invalid_selector_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"path|condition"):
        parse_selector(text)
