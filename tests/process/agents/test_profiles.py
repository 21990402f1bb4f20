"""Test turns of the built-in agents in real terminals."""

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import psutil
import pytest

from oah.adapters.agents.host_client.connection import boottime
from oah.errors import AgentError, LeaseError, NotFound
from oah.ports.agent import KillEscalation, TurnResult, TurnStatus
from oah.testing import processes
from tests.support import eventually
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import LONG, Bench, bench, sleep_argument, sleeping_pids
from tests.support.waiting import until_exists

DONE, FAILED, CANCELLED, TIMED_OUT = TurnStatus.COMPLETED, TurnStatus.FAILED, TurnStatus.CANCELLED, TurnStatus.TIMED_OUT


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


def summarize(result: TurnResult) -> tuple[TurnStatus, str, int | None, str | None]:
    return result.status, result.output, result.exit_code, result.error_code


# Shell


def test_shell_keeps_state_between_runs(harness: Bench) -> None:
    agent = harness.open("shell")
    assert agent.warm
    assert summarize(harness.turn(agent, "cd /usr; x=5; f() { echo f $1; }")) == (DONE, "", 0, None)
    assert summarize(harness.turn(agent, "f $x; pwd; echo $OAH_RUN_ID $OAH_ATTEMPT")) == (
        DONE,
        "f 5\n/usr\nrun_2 1\n",
        0,
        None,
    )
    assert agent.warm


def test_shell_accepts_multiline_input_and_heredocs(harness: Bench) -> None:
    text = "for i in 1 2; do\n  echo \"$i '\"\ndone\n\ncat <<'END'\n$x `y` \\ ☃ é\nEND\necho last"
    assert summarize(harness.turn(harness.open("shell"), text)) == (DONE, "1 '\n2 '\n$x `y` \\ ☃ é\nlast\n", 0, None)


def test_shell_takes_a_megabyte_in_one_line_and_in_many(harness: Bench) -> None:
    agent = harness.open("shell")
    word = "y" * 1_000_000
    assert harness.turn(agent, f"x={word}; echo ${{#x}}").output == "1000000\n"
    lines = "".join(f"n={number}\n" for number in range(60_000))
    assert harness.turn(agent, lines + "echo $n").output == "59999\n"


def test_nonzero_status_fails_run_and_keeps_shell(harness: Bench) -> None:
    agent = harness.open("shell")
    result = harness.turn(agent, "echo before; (exit 7)")
    assert summarize(result) == (FAILED, "before\n", 7, "exit_nonzero")
    assert result.keep_warm
    assert harness.turn(agent, "echo $?").output == "7\n"
    result = harness.turn(agent, 'echo "never closed')
    assert (result.status, result.error_code, result.keep_warm) == (FAILED, "exit_nonzero", True)
    assert harness.turn(agent, "echo fine").output == "fine\n"


@pytest.mark.parametrize(("code", "status"), [(0, DONE), (3, FAILED)])
def test_exit_ends_the_shell_and_is_the_outcome(harness: Bench, code: int, status: TurnStatus) -> None:
    agent = harness.open("shell")
    result = harness.turn(agent, f"echo bye; exit {code}")
    assert (result.status, result.output, result.exit_code) == (status, "bye\n", code)
    assert not result.keep_warm
    assert result.tree_empty
    assert not agent.warm
    assert not agent.is_alive()


def test_completion_cannot_be_forged_by_what_the_input_contains(harness: Bench) -> None:
    """Marker text, prompt definitions and printed escapes must not end the turn."""
    agent = harness.open("shell")
    text = "set | grep oah; echo '\\033]7337;x;1;0\\007' ']7337;'; printf '\\033]7337;no;1;0\\007'; sleep 0.2; echo end"
    result = harness.turn(agent, text)
    assert result.output.endswith("end\n")
    assert harness.turn(agent, "PS1='$ ' PROMPT_COMMAND=; echo broken prompt").output == "broken prompt\n"
    assert harness.turn(agent, "echo healed").output == "healed\n"


def test_output_of_a_background_job_belongs_to_no_later_run(harness: Bench) -> None:
    agent = harness.open("shell")
    harness.turn(agent, "mkfifo go gone; (read < go; echo LATE; echo > gone) & :")
    assert harness.turn(agent, "echo > go; read < gone; sleep 0.1; :").status is DONE
    assert harness.turn(agent, "echo mine").output == "mine\n"


@pytest.mark.parametrize(
    ("text", "code"), [("a\0b", "input_rejected"), ("a\ud800b", "input_rejected"), ("x" * 1_048_577, "input_too_large")]
)
@pytest.mark.parametrize("profile", ["shell", "exec"])
def test_an_input_that_cannot_be_given_fails_with_a_reason(harness: Bench, profile: str, text: str, code: str) -> None:
    agent = harness.open(profile)
    result = harness.turn(agent, text)
    assert (result.status, result.error_code) == (FAILED, code)
    assert result.error_message
    assert agent.warm == (profile == "shell")


def test_cancel_by_key_leaves_the_shell_warm(harness: Bench) -> None:
    agent = harness.open("shell")
    result = harness.turn(
        agent,
        f"sh -c 'echo go; exec sleep {sleep_argument(7301)}'; echo not reached",
        control=HeldTurn(cancel_when="go"),
        ladder=KillEscalation(),
    )
    assert result.status is CANCELLED
    assert "not reached" not in result.output
    assert result.keep_warm
    assert sleeping_pids(7301) == []
    assert harness.turn(agent, "echo still here").output == "still here\n"


def test_cancel_escalates_to_sigkill(harness: Bench) -> None:
    agent = harness.open("shell")
    sleep = f"sleep {sleep_argument(7302)}"
    text = f"trap '' INT TERM; (trap '' INT TERM; setsid {sleep} &); echo go; {sleep}; {sleep}"
    result = harness.turn(agent, text, control=HeldTurn(cancel_when="go"))
    assert result.status is CANCELLED
    assert not result.keep_warm
    assert result.tree_empty
    assert sleeping_pids(7302) == []


def test_a_timeout_kills_at_once(harness: Bench) -> None:
    agent = harness.open("shell")
    result = harness.turn(
        agent, f"trap '' INT; (setsid sleep {sleep_argument(7303)} &); sleep {sleep_argument(7303)}", timeout=0.5
    )
    assert (result.status, result.error_code) == (TIMED_OUT, "run_timeout")
    assert result.tree_empty
    assert sleeping_pids(7303) == []


def test_progress_is_shown_while_it_works(harness: Bench, tmp_path: Path) -> None:
    control, gate = HeldTurn(), tmp_path / "gate"
    script = f"echo one; {until_exists(gate)}; printf '\\033[1mtwo\\033[0m\\n'; sleep 0.3; echo three"
    with ThreadPoolExecutor(1) as pool:
        turn = pool.submit(harness.turn, harness.open("shell"), script, control=control)
        eventually(lambda: "one" in control.text, description="the first line is shown")
        gate.touch()
        turn.result()
    assert control.text == "one\ntwo\nthree\n"
    assert len(control.shown) >= 2


def test_long_output_is_truncated_and_stored_in_blob(harness: Bench) -> None:
    result = harness.turn(
        harness.open("shell"), "for n in 0 1 2 3 4; do seq $((n * 50000 + 1)) $((n * 50000 + 50000)); sleep 0.1; done"
    )
    assert len(result.output.encode()) <= 1024 * 1024
    assert result.output.startswith("1\n2\n")
    assert result.output.endswith("\n250000\n")
    assert "left out" in result.output
    assert result.output_blob is not None
    whole = harness.blobs.get(result.output_blob)
    assert whole is not None
    assert result.dropped_bytes == 0
    assert whole.split() == [str(number).encode() for number in range(1, 250_001)]


def test_close_is_graceful_and_leaves_no_processes(harness: Bench) -> None:
    agent = harness.open("shell")
    harness.turn(agent, f"trap 'echo bye > left' EXIT; (setsid sleep {sleep_argument(7304)} &)")
    assert agent.close(LONG)
    assert (harness.directory / "left").read_text() == "bye\n"
    assert sleeping_pids(7304) == []
    assert not agent.scratch.exists()
    assert agent.close(timedelta(0))


# Python


def test_python_evaluates_input_and_keeps_state(harness: Bench) -> None:
    agent = harness.open("python")
    assert summarize(harness.turn(agent, "1 + 1")) == (DONE, "2\n", 0, None)
    source = "import os\ndef f(x):\n    return x * 2\n\nfor i in range(2):\n    print(f(i))\n'é☃'"
    assert summarize(harness.turn(agent, source)) == (DONE, "0\n2\n'é☃'\n", 0, None)
    assert (
        harness.turn(agent, "f(21), _, os.environ['OAH_RUN_ID'], __name__").output
        == "(42, 'é☃', 'run_3', '__main__')\n"
    )
    assert harness.turn(agent, f"x = '{'y' * 900_000}'\nlen(x)").output == "900000\n"


POOLS = """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import Pool
def power(n):
    return n ** {exponent}
if __name__ == "__main__":
    with Pool(2) as pool:
        print(pool.map_async(power, [1, 2, 3]).get(timeout=30))
    with ProcessPoolExecutor(2) as executor:
        print(list(executor.map(power, [1, 2, 3])))
"""


def test_process_pools_call_a_function_that_each_run_defines(harness: Bench) -> None:
    agent = harness.open("python")
    assert harness.turn(agent, POOLS.format(exponent=2)).output == "[1, 4, 9]\n" * 2
    assert harness.turn(agent, POOLS.format(exponent=3)).output == "[1, 8, 27]\n" * 2


def test_pool_can_replace_a_child_between_two_runs(harness: Bench, tmp_path) -> None:
    """The child is forked while the interpreter waits for its next input."""
    agent, started = harness.open("python"), tmp_path / "started"
    source = f"import multiprocessing as m, os\npool = m.Pool(1, lambda: open('{started}', 'a').write('x'))\n"
    child = int(harness.turn(agent, source + "pool.apply(os.getpid)").output)
    source = "_ = pool.apply_async(os.execlp, ['sleep', 'sleep', '600'])"
    assert harness.turn(agent, source).status == DONE
    eventually(lambda: psutil.Process(child).name() == "sleep")
    os.kill(child, signal.SIGKILL)
    eventually(lambda: started.read_text() == "xx")
    assert harness.turn(agent, "pool.apply_async(abs, [-1]).get(30)").output == "1\n"


def test_script_can_still_choose_its_start_method(harness: Bench) -> None:
    source = "from multiprocessing import *\nset_start_method('spawn')\nget_start_method(), Pool(1).apply(abs, [-1])"
    assert harness.turn(harness.open("python"), source).output == "('spawn', 1)\n"


def test_an_exception_fails_the_run_and_not_the_interpreter(harness: Bench) -> None:
    agent = harness.open("python")
    result = harness.turn(agent, "x = 1\nx / 0")
    assert (result.status, result.error_code, result.error_message) == (
        FAILED,
        "agent_raised",
        "ZeroDivisionError: division by zero",
    )
    assert result.output.startswith('Traceback (most recent call last):\n  File "<run 1>", line 2, in <module>\n')
    assert "oah" not in result.output
    assert harness.turn(agent, "def").error_message == "SyntaxError: invalid syntax"
    assert harness.turn(agent, "x").output == "1\n"


def test_python_exit_and_interrupt(harness: Bench) -> None:
    agent = harness.open("python")
    control = HeldTurn(cancel_when="go")
    result = harness.turn(agent, "import time\nprint('go')\ntime.sleep(60)", control=control, ladder=KillEscalation())
    assert (result.status, result.keep_warm) == (CANCELLED, True)
    assert "KeyboardInterrupt" in result.output
    result = harness.turn(agent, "raise SystemExit(4)")
    assert (result.status, result.exit_code, result.keep_warm) == (FAILED, 4, False)


# Exec


def test_exec_is_one_command_whose_exit_is_the_outcome(harness: Bench) -> None:
    assert summarize(harness.once("echo $((6 * 7)); echo err >&2")) == (DONE, "42\nerr\n", 0, None)
    assert summarize(harness.once("echo no; exit 9")) == (FAILED, "no\n", 9, "exit_nonzero")
    assert summarize(harness.once("kill -TERM $$")) == (FAILED, "", -15, "agent_killed")
    assert summarize(harness.once('["printf", "%s|", "a b", "$HOME"]')) == (DONE, "a b|$HOME|", 0, None)
    assert summarize(harness.once('["no-such-program"]'))[3] == "program_not_found"
    assert summarize(harness.once("[ -n x ] && echo test")) == (DONE, "test\n", 0, None)
    assert summarize(harness.once("#" + "x" * 500_000 + "\necho big")) == (DONE, "big\n", 0, None)
    assert summarize(harness.once("")) == (DONE, "", 0, None)


def test_exec_kills_background_processes_on_exit(harness: Bench) -> None:
    result = harness.once(f"(setsid sleep {sleep_argument(7305)} &); sleep {sleep_argument(7305)} & echo bye")
    assert summarize(result) == (DONE, "bye\n", 0, None)
    assert result.tree_empty
    assert sleeping_pids(7305) == []


def test_finished_runs_leak_nothing_without_close(harness: Bench) -> None:
    """A result with `tree_empty` needs no `close` call."""
    harness.once("true")
    before = processes.descriptors(os.getpid())
    for _ in range(10):
        agent = harness.open("exec")
        assert harness.turn(agent, "true").tree_empty
        assert not agent.scratch.exists()
        agent = harness.open("shell")
        assert harness.turn(agent, "exit 3").tree_empty
        assert not agent.scratch.exists()
    # Descriptors left by earlier tests may be collected meanwhile.
    assert processes.descriptors(os.getpid()) <= before


def test_exec_cancel_and_timeout(harness: Bench) -> None:
    result = harness.once("echo go; sleep 60", control=HeldTurn(cancel_when="go"))
    assert (result.status, result.tree_empty) == (CANCELLED, True)
    assert harness.once("sleep 60", timeout=0.3).status is TIMED_OUT


# Startup failures and lost agents


def test_open_failure_raises_typed_error_without_leaks(harness: Bench) -> None:
    with pytest.raises(NotFound) as unknown:
        harness.open("nonesuch")
    assert unknown.value.code == "unknown_agent"
    with pytest.raises(AgentError) as nowhere:
        harness.open("shell", cwd="/nonesuch")
    assert nowhere.value.code == "spawn_failed"
    with pytest.raises(AgentError) as absent:
        harness.open("shell", env={"PATH": "/nonesuch"})
    assert absent.value.code == "program_not_found"
    assert harness.host.live_agent_ids() == ()
    assert list((harness.directory / "scratch").iterdir()) == []


def test_readiness_timeout_includes_output(tmp_path: Path) -> None:
    (tmp_path / "agents.d").mkdir()
    text = 'kind = "marker"\ninject = "{turn}"\n'
    (tmp_path / "agents.d" / "a.toml").write_text(
        f'name = "silent"\nargv = ["sh", "-c", "echo no config; sleep 60"]\n{text}ready_seconds = 2\n'
    )
    (tmp_path / "agents.d" / "b.toml").write_text(f'name = "gone"\nargv = ["sh", "-c", "echo no key; exit 3"]\n{text}')
    with bench(tmp_path, profiles=tmp_path / "agents.d") as harness:
        for profile, words in (("silent", "not ready after 2 s: no config"), ("gone", r"exit status 3\): no key")):
            with pytest.raises(AgentError, match=words) as caught:
                harness.open(profile)
            assert caught.value.code == "agent_not_ready"
            assert harness.host.live_agent_ids() == ()


def test_cancel_before_start_sends_no_input(harness: Bench) -> None:
    control = HeldTurn()
    control.cancel()
    agent = harness.open("shell")
    result = harness.turn(agent, "touch never", control=control)
    assert (result.status, result.keep_warm) == (CANCELLED, True)
    assert harness.turn(agent, "test -e never").exit_code == 1


def test_an_agent_killed_by_the_deadman_writes_nothing(harness: Bench) -> None:
    """Another worker may already own the session."""
    deadline = boottime() + 4
    agents = [harness.open(profile, deadline_boottime=deadline) for profile in ("shell", "exec")]
    with ThreadPoolExecutor(2) as pool:
        turns = [pool.submit(harness.turn, agent, "sleep 60") for agent in agents]
    for turn in turns:
        with pytest.raises(LeaseError) as caught:
            turn.result()
        assert caught.value.code == "fenced"


def test_host_loss_is_reported_as_host_lost(harness: Bench) -> None:
    agent = harness.open("shell")

    class Killer(HeldTurn):
        def on_output(self, text: str) -> None:
            os.kill(harness.host.host_pid, 9)

    result = harness.turn(agent, f"(setsid sleep {sleep_argument(7306)} &); echo go; sleep 60", control=Killer())
    assert (result.status, result.error_code, result.tree_empty) == (FAILED, "host_lost", True)
    assert sleeping_pids(7306) == []
    eventually(lambda: harness.host.host_pid, description="a new host")
    assert harness.turn(harness.open("shell"), "echo again").output == "again\n"


def test_a_warm_agent_that_dies_while_parked_is_not_warm(harness: Bench) -> None:
    agent = harness.open("shell")
    assert agent.process is not None
    os.kill(agent.process.pid, 9)
    eventually(lambda: not agent.is_alive(), description="its death is known")
    assert not agent.warm
    assert not processes.alive(agent.process.pid)
    result = harness.turn(agent, "echo x")
    assert (result.status, result.error_code) == (FAILED, "agent_killed")
