"""Tests for following and rewinding transcripts, and for the files that a worker writes into an agent's directories."""

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from oah.adapters.agents.drivers.agent_files import write_private_file, write_start_files
from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.logs.checkpoint import REPEAT_NOTE
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.reader import SignalReader
from oah.core.dialogue.config.program import StartFile
from oah.errors import InvalidRequest
from oah.ports.agent import AgentSpec, TurnRequest
from tests.support.agents.agent_specs import open_files
from tests.support.agents.turns import HeldTurn
from tests.support.samples.profiles import parse_profile

TEXT = """
name = "tool"
kind = "screen"
argv = ["tool"]
resume = { argv = ["{ref}"], root = "TOOL_HOME=.tool", record = ".tool/logs/{ref}.jsonl" }
[signals]
files = [".tool/logs/{ref}.jsonl"]
directory = { when = "cwd", text = "cwd" }
prompt = { text = "user" }
message = { text = "reply" }
end = { when = "reply" }
"""
PROFILE = parse_profile(TEXT, source="tool.toml")
RULES = compile_signal_rules(PROFILE)
REF, OTHER, THIRD = (f"{digit * 8}-1111-1111-1111-111111111111" for digit in "123")


@pytest.fixture
def spec(tmp_path: Path) -> AgentSpec:
    (tmp_path / "home").mkdir()
    ids = dict.fromkeys(("agent_id", "session_id", "workspace_id", "profile", "worker_id"), "x")
    return AgentSpec(**ids, run_id="next", attempt=1, cwd=str(tmp_path), home=f"{tmp_path}/home", deadline_boottime=0)


def append(spec: AgentSpec, ref: str = REF, *, end: str = "\n", **record: str) -> Path:
    path = Path(spec.env.get("TOOL_HOME", f"{spec.home}/.tool"), "logs", f"{ref}.jsonl")
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write((json.dumps(record) if record else "") + end)
    return path


def follow(spec: AgentSpec) -> SignalReader:
    return SignalReader(RULES, open_files(spec), "go", ref=None)


def reply(reader: SignalReader) -> str:
    reader.poll(HeldTurn(), force=True)
    return reader.log.reply


def begin(spec: AgentSpec, **changes: object) -> Conversation:
    conversation = Conversation(open_files(replace(spec, **changes)), PROFILE.tables, source="tool.toml", signals=RULES)
    conversation.begin()
    return conversation


def test_subagent_that_logs_before_the_prompt_is_found_still_counts(spec: AgentSpec) -> None:
    subagents = """
subagent_files = [".tool/logs/{ref}.jsonl"]
foreign = { when = "parent" }
subagent = { when = "child", id = "child" }
usage = { when = "tokens", input = "tokens" }
"""
    rules = compile_signal_rules(parse_profile(TEXT + subagents, source="tool.toml"))
    reader = SignalReader(rules, open_files(spec), "go", ref=REF)
    append(spec, OTHER, parent=REF, tokens=7)
    assert reply(reader) == ""
    append(spec, user="go")
    append(spec, child=OTHER, reply="done")
    assert (reply(reader), reader.log.usage.input_tokens) == ("done", 7)


def test_call_has_the_model_and_tier_that_were_logged_before_the_prompt(spec: AgentSpec) -> None:
    usage = """
usage_defaults = { when = "chosen", model = "chosen", options = "@" }
usage = { when = "tokens", input = "tokens", model = "model" }
"""
    rules = compile_signal_rules(parse_profile(TEXT + usage, source="tool.toml"))
    reader = SignalReader(rules, open_files(spec), "go", ref=REF)
    append(spec, chosen="big", service_tier="priority")
    append(spec, user="go", tokens=7)
    append(spec, tokens=7, model="small")
    reply(reader)
    assert [call.served_model for call in reader.log.calls] == ["big", "small"]
    assert reader.log.calls[0].price_options == {"service_tier": "priority"}


def test_only_complete_lines_after_the_prompt_count(spec: AgentSpec) -> None:
    append(spec, user="go", reply="old")
    reader = follow(spec)
    append(spec, reply="late")
    append(spec, user="go", reply="new", end="")
    assert reply(reader) == ""
    append(spec)
    assert reply(reader) == "new"


def test_other_conversations_in_a_shared_directory_are_left_alone(spec: AgentSpec, tmp_path: Path) -> None:
    spec = replace(spec, env={"TOOL_HOME": f"{tmp_path}/common"})
    reader = follow(spec)
    append(spec, OTHER, cwd="/elsewhere", user="go", reply="wrong directory")
    other = append(spec, THIRD, cwd=spec.cwd, user="stop", reply="wrong prompt")
    assert reply(reader) == ""
    conversation = begin(spec)
    assert not conversation.is_resuming
    conversation.save_checkpoint("voided")
    append(spec, cwd=spec.cwd, user="go", reply="ours")
    assert (reply(reader), reader.ref) == ("ours", REF)
    assert begin(spec, session_ref=REF, is_voided=bool).opening.reason == "rolled_back"
    assert "wrong prompt" in other.read_text()


@pytest.mark.parametrize(("link", "levels"), [(os.symlink, 0), (os.link, 0), (os.symlink, 1)])
def test_linked_transcript_is_not_read(spec: AgentSpec, tmp_path: Path, link, levels: int) -> None:
    reader = follow(spec)
    path = append(spec, user="go", reply="private")
    path = path.parent if levels else path
    link(path.rename(tmp_path / "outside"), path)
    assert reply(reader) == ""


@pytest.mark.parametrize(
    ("run", "response", "removed"),
    [("voided", "done", True), ("cancelled", "", False), ("next", "", True), ("next", "half done", False)],
)
def test_voided_or_unanswered_repeated_turn_is_removed(spec: AgentSpec, run: str, response: str, removed: bool) -> None:
    append(spec, user="first", reply="kept")
    begin(spec).save_checkpoint(run)
    path = append(spec, user="second", reply=response)
    assert begin(spec, is_voided=lambda run_id: run_id == "voided").is_resuming
    assert ("kept" in path.read_text(), "second" not in path.read_text()) == (True, removed)


@pytest.mark.parametrize(("last_turn", "kept"), [("voided/0/2", 0), ("voided/1/0", 2)], ids=["retry", "requeue"])
def test_rollback_removes_every_attempt_since_the_last_requeue(spec: AgentSpec, last_turn: str, kept: int) -> None:
    append(spec, user="first", reply="kept")
    for turn in ("voided/0/0", "voided/0/1", last_turn):
        begin(spec).save_checkpoint("voided", turn)
        path = append(spec, user="second", reply="half done")
    assert begin(spec, is_voided=bool).is_resuming
    assert ("kept" in path.read_text(), path.read_text().count("second")) == (True, kept)


def test_rollback_of_a_rewritten_transcript_starts_over(spec: AgentSpec) -> None:
    path = append(spec, user="first")
    begin(spec).save_checkpoint("voided")
    path.write_text('{"summary": "first and second"}\n')
    assert begin(spec, is_voided=bool).opening.reason == "rolled_back"


def test_writes_do_not_follow_links(spec: AgentSpec, tmp_path: Path) -> None:
    home, outside = Path(spec.home), tmp_path / "outside"
    outside.mkdir()
    for name, target in (("directory", outside), ("file", outside / "a"), ("run.env", outside / "b")):
        (home / name).symlink_to(target)
    write_start_files(
        open_files(spec), [StartFile(path="directory/config", text="x"), StartFile(path="file", text="x")]
    )
    write_private_file(open_files(spec).home.file("run.env"), "x")
    assert (list(outside.iterdir()), (home / "run.env").read_text()) == ([], "x")


def test_start_files_expand_variables_and_adopt_old_history(spec: AgentSpec) -> None:
    Path(spec.cwd, "old").write_text("history")
    files = [
        StartFile(path="a.json", text='["{env:A}", "{env:B:x:y}"]'),
        StartFile(path="b", text="", if_env="B"),
        StartFile(path="c", text="", resume_from="old"),
    ]
    write_start_files(open_files(replace(spec, env={"A": 'q"'}, session_ref="last")), files)
    written = {path.name: path.read_text() for path in Path(spec.home).iterdir()}
    assert written == {"a.json": json.dumps(['q"', "x:y"]), "c": "history"}


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        ('"user"', '"a ==="', "prompt.text"),
        ('"user"', '"nope(a)"', "prompt.text"),
        ('[".tool', '["..', "files"),
        ("message =", "mesage =", "mesage"),
        ("end =", "# ", "end"),
    ],
)
def test_invalid_signals_name_the_key(old: str, new: str, key: str) -> None:
    with pytest.raises(InvalidRequest, match=f"tool.toml.*signals.{key}"):
        compile_signal_rules(parse_profile(TEXT.replace(old, new), source="tool.toml"))


@pytest.mark.parametrize(("existing", "expected"), [("old", "new"), ("old, edited", "old, edited")])
def test_outdated_start_file_is_replaced_unless_it_was_edited(spec: AgentSpec, existing: str, expected: str) -> None:
    Path(spec.home, "settings").write_text(existing)
    write_start_files(open_files(spec), [StartFile(path="settings", text="new", replaces="old")])
    assert Path(spec.home, "settings").read_text() == expected


@pytest.mark.parametrize(
    ("edit", "url", "expected"),
    [("", "b\\1", '"b\\\\1"'), ("", "", '"default"'), ("own = 1\n", "b", '"a"')],
)
def test_start_file_follows_a_variable_until_its_paragraph_is_edited(spec: AgentSpec, edit, url, expected) -> None:
    file = StartFile(path="c.toml", text='top = 1\n\n[x]\nurl = "{env:URL:default}"\nkey = 1\n', follows_env=True)
    path = Path(spec.home, file.path)
    write_start_files(open_files(replace(spec, env={"URL": "a"})), [file])
    path.write_text(path.read_text().replace("top = 1", "top = 2").replace("[x]\n", f"[x]\n{edit}") + "[added]\n")
    write_start_files(open_files(replace(spec, env={"URL": url})), [file])
    assert path.read_text() == f"top = 2\n\n[x]\n{edit}url = {expected}\nkey = 1\n[added]\n"


@pytest.mark.parametrize(("reply", "note"), [({}, ""), ({"reply": "half"}, REPEAT_NOTE)])
def test_repeated_prompt_is_marked_if_the_earlier_turn_is_kept(spec: AgentSpec, reply: dict, note: str) -> None:
    spec, log = replace(spec, session_ref=REF), Path(spec.home, ".tool", "logs", f"{REF}.jsonl")
    log.parent.mkdir(parents=True)
    log.write_text('{"user": "one", "reply": "done"}\n')
    first, second = (Conversation(open_files(spec), PROFILE.tables, source="", signals=RULES) for _ in range(2))
    first.begin()
    first.save_checkpoint(spec.run_id)
    log.write_text(log.read_text() + json.dumps({"user": "two", **reply}) + "\n")
    second.begin()
    request = TurnRequest(run_id=spec.run_id, attempt=2, input="two")
    assert second.mark_repeat(request).input == f"two{note}"
    assert second.mark_repeat(replace(request, command=True)).input == "two"
    follow_up = replace(request, follows_up=True)
    assert second.mark_repeat(follow_up).input == "two"
    asked = (follow_up, request, replace(follow_up, run_id="another"))
    assert [second.has_checkpoint_for(each) for each in asked] == [True, False, False]
    second.save_checkpoint(spec.run_id)
    assert second.mark_repeat(request).input == "two"
