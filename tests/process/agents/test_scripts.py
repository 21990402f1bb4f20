"""Test that ordinary scripts end, return all of their output and do not affect the session's next run."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from unittest.mock import Mock

import pytest

from oah.adapters.agents.drivers import blocked_input
from oah.adapters.agents.drivers.base import PtyAgent
from oah.adapters.agents.terminal.io import BUFFER_BYTES, PtyTerminal
from oah.core.dialogue.terminal.live_output import LIMIT_NOTICE
from oah.ports.agent import KillEscalation, TurnStatus
from tests.support import eventually
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import LONG, Bench, bench

READ_FOR_A_SECOND = "timeout --foreground 1 cat; echo $?"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("scripts")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared
    shared.close_agents()


@pytest.mark.parametrize("profile", ["shell", "exec"])
def test_slow_consumer_loses_no_output(harness: Bench, profile: str) -> None:
    agent = harness.open(profile)

    class StallsUntilBufferIsFull(HeldTurn):
        def on_output(self, text: str) -> None:
            terminal = agent.started_process.terminal
            if not self.shown:
                eventually(lambda: terminal.end - terminal.position >= BUFFER_BYTES // 2, within=60)
                terminal.wait_for_output(4 * BUFFER_BYTES, lambda: False, timedelta(seconds=0.5))
            super().on_output(text)

    control = StallsUntilBufferIsFull()
    result = harness.turn(agent, "echo; seq -f %099g 1 100000", control=control, timeout=120)
    assert (result.status, result.dropped_bytes, result.output_cut) == (TurnStatus.COMPLETED, 0, False)
    assert harness.blobs.get(result.output_blob) == b"\n" + b"".join(b"%099d\n" % n for n in range(1, 100_001))
    assert control.text.count(LIMIT_NOTICE) == 1
    assert control.text.endswith("0100000\n")


def test_background_job_is_not_blocked_between_runs(harness: Bench) -> None:
    agent = harness.open("shell")
    harness.turn(agent, "mkfifo gate; (read < gate; seq -f %099g 1 40000; touch flooded) &")
    (harness.directory / "gate").write_text("\n")
    eventually((harness.directory / "flooded").exists, within=60)
    assert harness.turn(agent, "echo mine").output.startswith("mine\n")


@pytest.mark.parametrize(
    ("script", "output", "code"),
    [
        ("exec >log.txt 2>&1; echo a", "", 0),
        ("exec </dev/null; cat", "", 0),
        ("exec >&- 2>&-", "", 0),
        ("exec > >(sort) 2>&1; echo b; echo a", "a\nb\n", 0),
        ("set -euo pipefail; IFS=$'\\n\\t'; echo strict", "strict\n", 0),
        ("set -x; echo traced", "++ echo traced\ntraced\n", 0),
        ("set -v", "", 0),
        ("trap 'echo ERR' ERR; false", "ERR\n", 1),
        ("set -E; trap 'echo ERR' ERR; (exit 3)", "ERR\n", 3),
        ("printf() { :; }; read() { :; }; readonly status=1; PATH=", "", 0),
    ],
)
def test_shell_settings_last_for_one_run(harness: Bench, script: str, output: str, code: int) -> None:
    agent = harness.open("shell")
    result = harness.turn(agent, f"kept=yes; {script}")
    assert (result.output, result.exit_code, result.keep_warm) == (output, code, True)
    result = harness.turn(agent, "false; echo $kept$unset; echo err >&2; false | true")
    assert (result.output, result.exit_code) == ("yes\nerr\n", 0)


@pytest.mark.parametrize(
    ("setup", "script", "output", "code"),
    [
        ("set -e", "false; echo went-on", "", 1),
        ("set -u", "(echo $NOPE) 2>/dev/null", "", 1),
        ("set -o pipefail", "false | cat", "", 1),
        ("#!/bin/bash\n# don't stop\nset -uo pipefail  # strict\nIFS=$'\\n\\t'\n", "false | cat", "", 1),
        ("trap 'echo \"a; b\"' ERR", "false; true", "a; b\n", 0),
        ("exec 2>err.log", "echo x >&2; echo in $(cat err.log)", "in x\n", 0),
        ('exec >"$PWD/out.log" 2>&1 && set -u', "echo x; grep -q x out.log", "", 0),
        ("exec </dev/null", "cat; echo end", "end\n", 0),
        ("exec >&- 2>&-", "echo open", "open\n", 0),
        ("set -o pipefail && echo work", "false | cat", "", 0),
        ("set -o pipefail\necho work", "false | cat", "", 0),
    ],
)
def test_run_that_only_sets_options_configures_the_session(harness, setup, script, output, code) -> None:
    agent = harness.open("shell")
    assert harness.turn(agent, setup).exit_code == 0
    assert harness.turn(agent, "set +eu +o pipefail; trap - ERR; true").exit_code == 0
    result = harness.turn(agent, script)
    assert (result.output, result.exit_code) == (output, code)


def test_session_options_can_be_kept_from_any_script_and_turned_off(harness) -> None:
    agent = harness.open("shell")
    harness.turn(agent, "OAH_SHELL_KEEP_OPTIONS=1")
    harness.turn(agent, "set -o pipefail; exec 2>err.log; echo work")
    assert harness.turn(agent, "false | cat").exit_code == 1
    harness.turn(agent, "set +o pipefail; exec 2>&1")
    result = harness.turn(agent, "echo back >&2; false | cat")
    assert (result.output, result.exit_code) == ("back\n", 0)


def test_late_end_of_file_does_not_end_the_shell(harness) -> None:
    agent = harness.open("shell")
    harness.turn(agent, "kept=yes")
    agent.started_process.terminal.write(b"\x04", timedelta(seconds=5))
    assert harness.turn(agent, "echo $kept").output == "yes\n"


@pytest.mark.parametrize("ending", ["true", "exec >log.txt; sh -c 'echo $((6 * 7)) >&2; exec sleep 60'"])
def test_tracing_does_not_reveal_the_run_key(harness: Bench, ending: str) -> None:
    agent, env = harness.open("shell"), {"OAH_RUN_KEY": "dummy-run-key"}
    first = harness.turn(
        agent, f"set -x; {ending}", env=env, control=HeldTurn(cancel_when="42"), ladder=KillEscalation()
    )
    second = harness.turn(agent, "echo ${#OAH_RUN_KEY}", env=env)
    assert second.output == "13\n"
    for result in (first, second):
        recording = harness.blobs.get(result.recording)
        assert b"dummy-run-key" not in recording
        assert b"__oah" not in recording


def test_failure_under_errexit_reports_that_the_shell_exited(harness: Bench) -> None:
    result = harness.turn(harness.open("shell"), "set -e; echo before; false; echo after")
    assert (result.output, result.exit_code, result.keep_warm) == ("before\n", 1, False)
    assert "the next run starts a new one" in result.error_message


@pytest.mark.parametrize(
    ("profile", "script", "hint"),
    [("shell", "read x", "steer ses_1"), ("python", "input()", "steer ses_1"), ("exec", "cat", "attach --write")],
)
def test_script_that_waits_for_input_says_so(
    harness: Bench, monkeypatch: pytest.MonkeyPatch, profile: str, script: str, hint: str
) -> None:
    monkeypatch.setattr(blocked_input, "HINT_SECONDS", 0.0)
    monkeypatch.setattr(blocked_input, "POLL_SECONDS", 0.0)
    result = harness.turn(harness.open(profile), script, control=HeldTurn(cancel_when=hint))
    assert result.status is TurnStatus.CANCELLED
    assert hint not in result.output


def open_impatient(harness: Bench, monkeypatch: pytest.MonkeyPatch, profile: str) -> PtyAgent:
    """Open an agent whose built-in wait for input is a thousand times shorter."""
    monkeypatch.setattr(blocked_input, "POLL_SECONDS", 0.0)
    agent = harness.open(profile)
    agent.profile = replace(agent.profile, input_eof=agent.profile.input_eof / 1000)
    return agent


@pytest.mark.parametrize(
    ("profile", "script"),
    [
        ("shell", "cat; read x || echo end"),
        ("exec", "cat; read x || echo end"),
        ("python", "try: input()\nexcept EOFError: print('end')"),
    ],
)
def test_unanswered_read_gets_end_of_file(
    harness: Bench, monkeypatch: pytest.MonkeyPatch, profile: str, script: str
) -> None:
    agent, control = open_impatient(harness, monkeypatch, profile), HeldTurn()
    result = harness.turn(agent, script, control=control, timeout=None)
    assert (result.status, result.output) == (TurnStatus.COMPLETED, "end\n")
    assert control.text.count("sending end-of-file") == 1
    if profile != "exec":
        assert harness.turn(agent, script, timeout=None).output == "end\n"


def test_prompt_for_any_key_is_not_answered(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = open_impatient(harness, monkeypatch, "shell")
    script = "timeout --foreground 1 bash -c 'read -n1 key'; echo $?"
    assert harness.turn(agent, script, control=HeldTurn(), timeout=None).output == "124\n"


@pytest.mark.parametrize(("output", "sent"), [(b"", 1), (b"end marker", 0)])
def test_output_that_the_reader_thread_has_not_fetched_prevents_end_of_file(monkeypatch, output, sent):
    monkeypatch.setattr(blocked_input, "POLL_SECONDS", 0.0)
    master, slave = os.openpty()
    with closing(PtyTerminal(master)) as terminal, subprocess.Popen(["cat"], stdin=slave) as program:
        try:
            watcher = blocked_input.BlockedInput(
                terminal, Mock(), HeldTurn(), steer_session=None, eof_after=timedelta(0)
            )
            eventually(terminal.has_blocked_reader)
            os.write(slave, output)
            watcher.poll()
            assert terminal.bytes_written == sent
        finally:
            program.kill()
            os.close(slave)


class AnnouncedWait(HeldTurn):
    def idle_for(self, seen: timedelta) -> timedelta:
        return timedelta(0)


@pytest.mark.parametrize(("control", "timeout"), [(HeldTurn, 60), (AnnouncedWait, None)])
def test_run_with_a_time_limit_or_an_announced_wait_gets_no_end_of_file(
    harness: Bench, monkeypatch: pytest.MonkeyPatch, control: type[HeldTurn], timeout: float | None
) -> None:
    agent = open_impatient(harness, monkeypatch, "shell")
    assert harness.turn(agent, READ_FOR_A_SECOND, control=control(), timeout=timeout).output == "124\n"


def test_run_that_has_received_input_gets_no_end_of_file(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = open_impatient(harness, monkeypatch, "shell")

    class Answers(HeldTurn):
        def on_output(self, text: str) -> None:
            if "?" in text:
                agent.live_view.send_keys(b"yes\n", LONG)

    result = harness.turn(agent, f"echo '?'; read x; echo $x; {READ_FOR_A_SECOND}", control=Answers(), timeout=None)
    assert result.output == "?\nyes\n124\n"


def test_silent_script_gets_no_input_hint(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocked_input, "HINT_SECONDS", 0.0)
    monkeypatch.setattr(blocked_input, "POLL_SECONDS", 0.0)
    control = HeldTurn()
    assert harness.once("sleep 60", control=control, timeout=1).status is TurnStatus.TIMED_OUT
    assert control.text == ""


@pytest.mark.parametrize(
    ("script", "output"),
    [
        ("from __future__ import annotations\ndef f(x: Later): ...\nf.__annotations__", "{'x': 'Later'}\n"),
        ("for word in ('a', 'b'):\n    len(word)\nword", "'b'\n"),
        ("import os\n_ = os.dup2(os.open(os.devnull, os.O_WRONLY), 1)\nprint('hidden')", ""),
        ("import sys\nsys.stdout.close()", ""),
    ],
)
def test_python_runs_scripts(harness: Bench, script: str, output: str) -> None:
    result = harness.turn(harness.open("python"), script)
    assert (result.status, result.output) == (TurnStatus.COMPLETED, output)


@pytest.mark.parametrize("line", ["#!/bin/bash", "#! /usr/bin/env bash", "#!/bin/bash -eu "])
def test_exec_uses_the_interpreter_of_the_shebang_line(harness: Bench, line: str) -> None:
    result = harness.once(f"{line}\nset -o pipefail\nwords=(a b)\necho ${{words[1]}}")
    assert (result.status, result.output) == (TurnStatus.COMPLETED, "b\n")


def test_recording_keeps_its_key_if_a_stop_closes_the_agent_first(harness: Bench) -> None:
    agent = harness.open("exec")
    assert agent.close(timedelta(0))
    key = agent.finish_attempt()
    assert key is not None and harness.blobs.get(key)
