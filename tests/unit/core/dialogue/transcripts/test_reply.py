"""Tests for recovering a truncated reply from the agent's own conversation log."""

import json
import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.agents.drivers.resume import Conversation
from oah.core.dialogue.config.conversation import parse_transcript_reply_rules
from oah.core.dialogue.terminal.screen import fold_text
from oah.core.dialogue.transcripts.reply import SUFFIX_MATCH_LENGTH, TranscriptReplyRules, extract_transcript_reply
from oah.core.parsing.json_paths import parse_selector
from oah.errors import InvalidRequest
from oah.ports.agent import AgentSpec
from tests.support.agents.agent_specs import open_files
from tests.support.examples import examples

REPLY_SELECTOR, PROMPT_SELECTOR = "said if who=me", "said if who=you"
_SPOTS = (parse_selector(REPLY_SELECTOR), parse_selector(PROMPT_SELECTOR))
assert _SPOTS[0] is not None and _SPOTS[1] is not None
RULES = TranscriptReplyRules(*_SPOTS)  # type: ignore[arg-type]
REF = "11111111-2222-4333-8444-555555555555"


def record(*turns: tuple[str, str]) -> bytes:
    return b"".join(json.dumps({"who": speaker, "said": full_reply}).encode() + b"\n" for speaker, full_reply in turns)


LONG = "\n".join(f"row {row} of a **long** answer" for row in range(200))
CONVERSATION = record(("you", "old"), ("me", "an old answer"), ("you", "say\nmore"), ("me", "I look."), ("me", LONG))
SHOWN = "\n".join(f"│ row {row} of a long answer │" for row in range(170, 200))


def test_full_reply_is_recovered_when_screen_tail_matches() -> None:
    assert extract_transcript_reply(CONVERSATION, "say more", SHOWN, RULES) == f"I look.\n\n{LONG}"
    assert (
        extract_transcript_reply(CONVERSATION + b'{"who": "me", "sa', "say more", SHOWN, RULES) == f"I look.\n\n{LONG}"
    )
    assert extract_transcript_reply(b'rest"}\n' + CONVERSATION, "say more", SHOWN, RULES, partial=True) is not None


@pytest.mark.parametrize(
    ("data", "text", "shown"),
    [
        (CONVERSATION, "say less", SHOWN),
        (CONVERSATION, "old", SHOWN[:-20]),
        (CONVERSATION, "say more", SHOWN + "\nand more"),
        (CONVERSATION, "say more", ""),
        (CONVERSATION, "", SHOWN),
        (record(("you", "say more")), "say more", SHOWN),
        (CONVERSATION.replace(b'{"who": "me", "said": "I look."}', b"{broken"), "say more", SHOWN),
        (b"", "say more", SHOWN),
    ],
    ids=["other-text", "older-turn", "other-end", "nothing-shown", "no-text", "nothing-said", "broken", "empty"],
)
def test_log_not_matching_turn_is_ignored(data: bytes, text: str, shown: str) -> None:
    assert extract_transcript_reply(data, text, shown, RULES) is None


def test_repeated_prompt_uses_latest_reply() -> None:
    twice = record(("you", "go"), ("me", "first " * 20), ("you", "go"), ("me", "second " * 20))
    assert extract_transcript_reply(twice, "go", "second " * 9, RULES) == "second " * 20
    assert extract_transcript_reply(twice, "go", "first " * 9, RULES) is None


@examples(60)
@given(st.text(min_size=1, max_size=300), st.text(max_size=300))
def test_recovered_reply_always_matches_screen_tail(full_reply: str, shown: str) -> None:
    found = extract_transcript_reply(record(("you", "go"), ("me", full_reply)), "go", shown, RULES)
    if found is not None:
        alike = min(len(fold_text(full_reply)), len(fold_text(shown)), SUFFIX_MATCH_LENGTH)
        assert alike and fold_text(full_reply)[-alike:] == fold_text(shown)[-alike:]


# --- profiles ---


def test_incomplete_rules_or_unsafe_paths_are_rejected() -> None:
    good = {"said": REPLY_SELECTOR, "told": PROMPT_SELECTOR}
    assert parse_transcript_reply_rules(good, record="d/{ref}.jsonl", source="x").file == "d/{ref}.jsonl"
    for wrong in (
        {"said": REPLY_SELECTOR},
        {**good, "more": ""},
        {**good, "said": "a.."},
        {**good, "file": "/etc/{ref}"},
        {**good, "file": "../{ref}"},
        {**good, "file": "log"},
    ):
        with pytest.raises(InvalidRequest) as caught:
            parse_transcript_reply_rules(wrong, record="d/{ref}.jsonl", source="x")
        assert caught.value.code == "invalid_profile"


# --- files ---


def conversation(home: Path, *, ref: str | None = None) -> Conversation:
    spec = AgentSpec(
        agent_id="a",
        session_id="s",
        workspace_id="w",
        profile="p",
        run_id="r",
        attempt=1,
        worker_id="w",
        cwd=str(home),
        home=str(home),
        deadline_boottime=0.0,
        session_ref=ref,
    )
    found = Conversation(open_files(spec), {"resume": {"argv": ["--resume", "{ref}"]}}, source="x")
    found.begin()
    return found


def write_log(home: Path, data: bytes = CONVERSATION, ref: str = REF) -> Path:
    path = home / "talks" / f"{ref}.jsonl"
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    return path


IN_FILES = TranscriptReplyRules(RULES.agent_text, RULES.user_text, "talks/{ref}.jsonl")


def test_conversation_without_ref_is_found_by_content(tmp_path: Path) -> None:
    asking = conversation(tmp_path)
    assert asking.find_reply("say more", SHOWN, IN_FILES) is None
    write_log(tmp_path, record(("you", "hello"), ("me", "world")), REF.replace("1", "9"))
    write_log(tmp_path)
    assert asking.find_reply("say more", SHOWN, IN_FILES) == f"I look.\n\n{LONG}"
    write_log(tmp_path, ref=REF.replace("1", "8"))
    assert asking.find_reply("say more", SHOWN, IN_FILES) is None
    assert conversation(tmp_path, ref=REF).find_reply("say more", SHOWN, IN_FILES) is not None


def test_reply_logged_before_turn_is_ignored(tmp_path: Path) -> None:
    """A schedule repeats its prompt and gets similar replies, and the agent may write its log late."""
    asking = conversation(tmp_path, ref=REF)
    path = write_log(tmp_path)
    asking.begin_turn(IN_FILES)
    assert asking.find_reply("say more", SHOWN, IN_FILES) is None
    more = f"And now: {LONG}"
    with path.open("ab") as file:
        file.write(record(("you", "say more"), ("me", more)))
    assert asking.find_reply("say more", SHOWN, IN_FILES) == more
    asking.begin_turn(IN_FILES)
    assert asking.find_reply("say more", SHOWN, IN_FILES) is None
    path.write_bytes(b"")
    assert asking.find_reply("say more", SHOWN, IN_FILES) is None


def test_linked_or_special_log_files_are_not_read(tmp_path: Path) -> None:
    home, outside = tmp_path / "home", tmp_path / "outside"
    home.mkdir(), outside.mkdir()
    path = write_log(home)
    path.unlink()
    (outside / "secret").write_bytes(CONVERSATION)
    for lead in (os.symlink, os.link):
        lead(outside / "secret", path)
        assert conversation(home, ref=REF).find_reply("say more", SHOWN, IN_FILES) is None
        path.unlink()
    os.mkfifo(path)
    assert conversation(home, ref=REF).find_reply("say more", SHOWN, IN_FILES) is None
