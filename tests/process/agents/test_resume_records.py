"""Test that conversations can be resumed after an agent is killed during a tool loop."""

import contextlib
import os
import random
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import oah.testing
from oah.adapters.agents.drivers.resume import Conversation
from oah.errors import AgentError
from oah.ports.agent import RESUME_REFUSED, AgentKind, AgentSpec
from tests.support.agents.agent_specs import open_files
from tests.support.harnesses.terminals import bench
from tests.support.waiting import eventually

PROGRAM = Path(oah.testing.__file__).parent / "diary_agent.py"
TABLES = tomllib.loads((PROGRAM.parent / "agents.d" / "diary.toml").read_text())


def spec(home: Path, ref: str | None = None) -> AgentSpec:
    return AgentSpec(
        agent_id="a",
        session_id="s",
        workspace_id="w",
        profile="diary",
        run_id="r",
        attempt=1,
        worker_id="w1",
        cwd=str(home),
        home=str(home),
        deadline_boottime=0.0,
        session_ref=ref,
    )


def started(home: Path, arguments: tuple[str, ...]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [os.path.realpath(sys.executable), "-I", "-S", str(PROGRAM), *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"HOME": str(home)},
        cwd=home,
    )


def line(process: subprocess.Popen[bytes]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().decode().strip()


def say(process: subprocess.Popen[bytes], text: str) -> None:
    assert process.stdin is not None
    process.stdin.write(text.encode() + b"\n")
    process.stdin.flush()


def test_conversation_resumes_after_random_kills(tmp_path: Path) -> None:
    chance, kinds, turns = random.Random(27), [], 0
    ref = None
    for point in range(100):
        if point % 10 == 0:  # Kill and resume ten conversations ten times each.
            home, ref, turns = tmp_path / str(point), None, 0
            home.mkdir()
        conversation = Conversation(open_files(spec(home, ref)), TABLES, source="diary")
        process = started(home, conversation.begin())
        assert line(process) == "ready", f"point {point}: {conversation.opening}"
        kinds.append(conversation.opening.kind)
        assert (conversation.opening.kind is AgentKind.FRESH) == (turns == 0), f"point {point}: {conversation.opening}"
        say(process, "a text")
        first_line = line(process)
        assert int(first_line.split()[0].removeprefix("turns=")) > turns, first_line
        turns = int(first_line.split()[0].removeprefix("turns="))
        ref = conversation.update_ref()
        [transcript] = home.glob(f".diary/*/{ref}.jsonl")
        size = transcript.stat().st_size
        say(process, "[[tools 100000 0]]")
        eventually(lambda path=transcript, size=size: b'"call"' in path.read_bytes()[size:], every=0.001)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(chance.uniform(0.0005, 0.02))  # Choose a random kill point.
        process.kill()
        process.communicate()
    assert kinds.count(AgentKind.FRESH) == 10
    assert kinds.count(AgentKind.REPAIRED) >= 45


def test_conversation_without_id_is_found_by_transcript(tmp_path: Path) -> None:
    """The first attempt was lost before its conversation ID was recorded."""
    first = Conversation(open_files(spec(tmp_path)), TABLES, source="diary")
    process = started(tmp_path, first.begin())
    assert line(process) == "ready"
    say(process, "hello")
    line(process)
    process.kill()
    process.communicate()
    again = Conversation(open_files(spec(tmp_path)), TABLES, source="diary")
    arguments = again.begin()
    assert again.opening.kind in (AgentKind.RESUMED, AgentKind.REPAIRED)
    assert arguments == ("--resume", first.opening.session_ref)


def test_truncated_transcript_tail_is_saved(tmp_path: Path) -> None:
    ref = "0a1b2c3d-0000-4000-8000-00000000000a"
    record = tmp_path / ".diary" / "-w" / f"{ref}.jsonl"
    record.parent.mkdir(parents=True)
    record.write_text('{"type": "user", "text": "x"}\n{"type": "call", "id": "1"}\n{"ty')
    conversation = Conversation(open_files(spec(tmp_path, ref)), TABLES, source="diary")
    conversation.begin()
    assert (conversation.opening.kind, conversation.opening.reason) == (AgentKind.REPAIRED, "record_cut")
    assert record.read_text() == '{"type": "user", "text": "x"}\n'
    assert record.with_name(record.name + ".oah-kept-1").read_text() == '{"type": "call", "id": "1"}\n{"ty'


def test_transcript_outside_home_is_untouched(tmp_path: Path) -> None:
    ref = "0a1b2c3d-0000-4000-8000-00000000000a"
    home, outside = tmp_path / "home", tmp_path / "outside"
    (home / ".diary").mkdir(parents=True)
    outside.mkdir()
    victim = outside / f"{ref}.jsonl"
    victim.write_text('{"a": 1}\n{"half')
    (home / ".diary" / "-w").symlink_to(outside)
    conversation = Conversation(open_files(spec(home, ref)), TABLES, source="diary")
    conversation.begin()
    assert conversation.opening.kind is AgentKind.FRESH
    assert victim.read_text() == '{"a": 1}\n{"half'
    (home / ".diary" / "-x").mkdir()
    (home / ".diary" / "-x" / f"{ref}.jsonl").symlink_to(victim)
    Conversation(open_files(spec(home, ref)), TABLES, source="diary").begin()
    assert victim.read_text() == '{"a": 1}\n{"half'


def test_fresh_conversation_reports_reason(tmp_path: Path) -> None:
    ref = "0a1b2c3d-0000-4000-8000-00000000000a"
    missing = Conversation(open_files(spec(tmp_path, ref)), TABLES, source="diary")
    arguments = missing.begin()
    assert (missing.opening.reason, missing.opening.before) == ("no_record", ref)
    assert arguments == ("--session-id", missing.opening.session_ref) and missing.opening.session_ref != ref
    record = tmp_path / ".diary" / "-w" / f"{ref}.jsonl"
    record.parent.mkdir(parents=True)
    record.write_text('{"bro\n{"type": "user"}\n')
    broken = Conversation(open_files(spec(tmp_path, ref)), TABLES, source="diary")
    broken.begin()
    assert (broken.opening.kind, broken.opening.reason) == (AgentKind.FRESH, "transcript_broken")
    assert broken.update_ref() == broken.opening.session_ref


def test_early_exit_counts_as_resume_refusal_by_default(tmp_path: Path) -> None:
    """The run reports a fresh start, so it does not fail repeatedly."""
    tables = {"resume": {"argv": ["--continue", "{ref}"]}}
    conversation = Conversation(open_files(spec(tmp_path, "a-name")), tables, source="any")
    conversation.begin()
    assert conversation.is_resuming
    with pytest.raises(AgentError) as caught:
        conversation.raise_if_refused("whatever it says")
    assert caught.value.code == RESUME_REFUSED
    with_words = Conversation(
        open_files(spec(tmp_path, "a-name")), {"resume": {**tables["resume"], "refused": ["No such"]}}, source=""
    )
    with_words.begin()
    with_words.raise_if_refused("the network is away")
    with pytest.raises(AgentError):
        with_words.raise_if_refused("Error: No such conversation")


def test_marker_agent_forgets_a_voided_prompt(tmp_path: Path) -> None:
    with bench(tmp_path) as harness:
        agent = harness.open("diary")
        ref = harness.turn(agent, "kept").session_ref
        harness.turn(agent, "voided")
        harness.close_agents()
        resumed = harness.open("diary", session_ref=ref, is_voided=lambda run_id: run_id == "run_2")
        assert resumed.resume_info.kind is AgentKind.RESUMED
        harness.close_agents()
    transcript = next(tmp_path.rglob(f"{ref}.jsonl")).read_text()
    assert ("kept" in transcript, "voided" in transcript) == (True, False)
