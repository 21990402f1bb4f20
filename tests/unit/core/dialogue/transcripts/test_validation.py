"""Tests for validating and repairing the conversation log of a killed agent."""

import json
import random
from typing import Any

import pytest

from oah.core.dialogue.config.conversation import parse_resume_rules
from oah.core.dialogue.transcripts.resume_rules import extract_ref_from_path, is_valid_session_ref
from oah.core.dialogue.transcripts.validation import (
    TranscriptRules,
    TranscriptState,
    TranscriptValidation,
    parse_id_path,
    validate_transcript,
)
from oah.errors import InvalidRequest

A = "0a1b2c3d-0000-4000-8000-00000000000a"
CALLS = ("message.content[type=tool_use].id", "payload[type=function_call].call_id")
ANSWERS = ("message.content[type=tool_result].tool_use_id", "payload[type=function_call_output].call_id")


def rules(*, cut: bool = True) -> TranscriptRules:
    paths = [tuple(path for text in texts if (path := parse_id_path(text)) is not None) for texts in (CALLS, ANSWERS)]
    return TranscriptRules(paths[0], paths[1], cut)


def assistant_message(text: str) -> dict[str, Any]:
    return {"type": "assistant", "message": {"content": [{"type": "text", "text": text}]}}


def call(*ids: str) -> dict[str, Any]:
    return {"message": {"content": [{"type": "tool_use", "id": each, "name": "x"} for each in ids]}}


def answer(*ids: str) -> dict[str, Any]:
    return {"message": {"content": [{"type": "tool_result", "tool_use_id": each} for each in ids]}}


def record(*documents: dict[str, Any]) -> bytes:
    return b"".join(json.dumps(each).encode() + b"\n" for each in documents)


def test_complete_log_is_valid() -> None:
    data = record({"message": {"content": "a plain text"}}, call("1"), answer("1"), assistant_message("done"))
    assert validate_transcript(data, rules()) == TranscriptValidation(TranscriptState.SOUND, len(data))


@pytest.mark.parametrize("left", [b"{", b'{"a": "b', b"\0\0\0", '{"a": "é'.encode()[:-1], b'"text"', b"12"])
def test_partial_last_line_is_truncated(left: bytes) -> None:
    data = record(assistant_message("one"), assistant_message("two"))
    found = validate_transcript(data + left, rules(cut=False))
    assert (found.state, found.keep, found.newline) == (TranscriptState.CUT, len(data), False)


def test_missing_final_newline_is_added() -> None:
    data = record(assistant_message("one"), assistant_message("two"))[:-1]
    found = validate_transcript(data, rules())
    assert (found.state, found.keep, found.newline) == (TranscriptState.CUT, len(data), True)


@pytest.mark.parametrize("data", [b"", b"\n", b"{", b"\0" * 100])
def test_log_without_entries_is_broken(data: bytes) -> None:
    assert validate_transcript(data, rules()).state is TranscriptState.BROKEN


def test_corruption_in_middle_is_not_repaired() -> None:
    assert (
        validate_transcript(
            record(assistant_message("one")) + b'{"br\n' + record(assistant_message("two")), rules()
        ).state
        is TranscriptState.BROKEN
    )


def test_unanswered_tool_call_is_truncated_or_breaks_log() -> None:
    before = record(assistant_message("one"), call("1"), answer("1"))
    data = before + record(call("2"), assistant_message("and"))
    assert validate_transcript(data, rules(cut=False)).state is TranscriptState.BROKEN
    found = validate_transcript(data, rules())
    assert (found.state, found.keep) == (TranscriptState.CUT, len(before))


def test_truncation_cascades_to_earlier_tool_calls() -> None:
    before = record(assistant_message("one"))
    found = validate_transcript(before + record(call("1"), call("2"), answer("1")), rules())
    assert (found.state, found.keep) == (TranscriptState.CUT, len(before))
    assert validate_transcript(record(call("1"), call("2"), answer("1")), rules()).state is TranscriptState.BROKEN


def test_partial_tool_result_leaves_call_unanswered() -> None:
    before = record(assistant_message("one"))
    found = validate_transcript(before + record(call("1")) + record(answer("1"))[:-5], rules())
    assert (found.state, found.keep) == (TranscriptState.CUT, len(before))


def test_tool_calls_match_alternative_paths() -> None:
    before = record({"payload": {"type": "message"}})
    data = before + record({"payload": {"type": "function_call", "call_id": "c"}})
    assert validate_transcript(data, rules()).keep == len(before)
    done = data + record({"payload": {"type": "function_call_output", "call_id": "c"}})
    assert validate_transcript(done, rules()).state is TranscriptState.SOUND


def test_tail_read_allows_partial_first_line() -> None:
    data = b'st of it"}\n' + record(assistant_message("two"), answer("before"))
    assert validate_transcript(data, rules(), partial=True) == TranscriptValidation(TranscriptState.SOUND, len(data))
    assert validate_transcript(data, rules()).state is TranscriptState.BROKEN


def test_repair_is_valid_for_any_truncation_point() -> None:
    chance = random.Random(27)
    documents: list[dict[str, Any]] = [assistant_message("begin")]
    for number in range(40):
        ids = [f"{number}-{each}" for each in range(chance.randint(1, 3))]
        documents += [
            call(*ids),
            *(answer(each) for each in chance.sample(ids, len(ids))),
            assistant_message("é" * number),
        ]
    data = record(*documents)
    for _ in range(300):
        broken = data[: chance.randint(len(record(assistant_message("begin"))), len(data))]
        found = validate_transcript(broken, rules())
        assert found.state is not TranscriptState.BROKEN
        repaired = broken[: found.keep] + (b"\n" if found.newline else b"")
        assert validate_transcript(repaired, rules()) == TranscriptValidation(TranscriptState.SOUND, len(repaired))


@pytest.mark.parametrize(
    ("record_", "path", "ref"),
    [
        (".claude/projects/*/{ref}.jsonl", f".claude/projects/-w/{A}.jsonl", A),
        (".claude/projects/*/{ref}.jsonl", ".claude/projects/-w/agent-1234.jsonl", None),
        (".claude/projects/*/{ref}.jsonl", f".claude/projects/-w/x/{A}.jsonl", None),
        (".codex/sessions/**/*{ref}.jsonl", f".codex/sessions/2026/11/30/rollout-2026-11-30T10-00-00-{A}.jsonl", A),
        (".codex/sessions/**/*{ref}.jsonl", f".codex/sessions/{A}.jsonl", A),
        (".codex/sessions/**/*{ref}.jsonl", f".codex/sessions/{A}.jsonl.oah-kept-1", None),
        ("plain.jsonl", "plain.jsonl", None),
    ],
)
def test_conversation_ref_is_parsed_from_log_path(record_: str, path: str, ref: str | None) -> None:
    assert extract_ref_from_path(record_, path) == ref


@pytest.mark.parametrize("text", [A, "ses_12ab", "last", "a.b:c@d"])
def test_valid_refs_are_accepted(text: str) -> None:
    assert is_valid_session_ref(text)


@pytest.mark.parametrize("text", ["", "-p", "--help", "a b", "../x", "a\n", "x" * 201, "é"])
def test_unsafe_refs_are_rejected(text: str) -> None:
    assert not is_valid_session_ref(text)


@pytest.mark.parametrize(
    ("table", "word"),
    [
        ({}, "argv"),
        ({"argv": "x"}, "argv"),
        ({"argv": ["x"], "recrod": ""}, "recrod"),
        ({"argv": ["x"], "record": "/etc/{ref}"}, "record"),
        ({"argv": ["x"], "record": "../{ref}"}, "record"),
        ({"argv": ["x"], "dangling": "maybe"}, "dangling"),
        ({"argv": ["x"], "calls": ["a[b"]}, "calls"),
        ({"argv": ["x"], "any_cwd": "no"}, "any_cwd"),
    ],
)
def test_invalid_resume_rules_name_file_and_key(table: dict[str, Any], word: str) -> None:
    with pytest.raises(InvalidRequest) as error:
        parse_resume_rules(table, lambda text: pytest.fail(text), source="x.toml")
    assert error.value.code == "invalid_profile"
    assert word in error.value.message and "x.toml" in error.value.message
