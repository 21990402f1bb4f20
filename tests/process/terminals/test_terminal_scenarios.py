"""Test known terminal failure modes from docs/reference/failures.md."""

import contextlib
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from oah.adapters.agents.host_client.connection import boottime
from oah.core.dialogue.terminal.escapes import EscapeFilter, Query
from oah.core.dialogue.terminal.query_replies import TerminalState, reply_to_query
from oah.errors import AgentError
from oah.ports.agent import KillEscalation, TurnRequest, TurnStatus
from tests.support import eventually
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import (
    LONG,
    Bench,
    bench,
    flood_input,
    read_until,
    sleep_argument,
    sleeping_pids,
    spec,
    watched_memory,
)
from tests.support.plugins.ordering import FULL

pytestmark = pytest.mark.expensive

DONE, FAILED, CANCELLED = TurnStatus.COMPLETED, TurnStatus.FAILED, TurnStatus.CANCELLED
FLOOD_BYTES = 200_000_000 if FULL else 50_000_000
MIB = 1024


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


def test_non_reading_writer_does_not_deadlock(harness: Bench) -> None:
    """Both buffers fill. The write times out while the program's output is still drained."""
    process = harness.host.spawn(
        spec(
            "bash",
            "-c",
            f"stty raw -echo; echo up; head -c 8000000 /dev/zero | tr '\\0' x; echo END; sleep {sleep_argument(7603)}",
        )
    )
    read_until(process, b"up")
    for _ in range(2):
        begun = time.monotonic()
        with pytest.raises(AgentError) as caught:
            process.terminal.write(b"y" * 1_000_000, timedelta(seconds=0.7))
        assert caught.value.code == "agent_not_reading"
        assert time.monotonic() - begun > 0.6
    read_until(process, b"END")
    assert harness.host.kill(process.agent_id)


@pytest.mark.release
@pytest.mark.parametrize("profile", ["exec", "shell", "inky"])
def test_flood_completes_in_constant_memory(harness: Bench, profile: str) -> None:
    """`benchmarks.floods` checks that the CPU time is linear."""
    size = FLOOD_BYTES // 5 if profile == "inky" else FLOOD_BYTES
    agent = harness.open(profile)
    harness.turn(agent, "[[flood 1000000]]" if profile == "inky" else "true")
    agent = agent if profile != "exec" else harness.open(profile)
    with watched_memory(os.getpid(), harness.host.host_pid) as grown:
        result = harness.turn(agent, flood_input(profile, size), timeout=100)
    assert result.status is DONE, result
    assert result.output.rstrip().endswith("over"), result
    assert grown[os.getpid()] < 48 * MIB, f"{grown} KiB"
    assert grown[harness.host.host_pid] < 4 * MIB, f"{grown} KiB"


def test_exit_status_survives_early_terminal_close(harness: Bench) -> None:
    result = harness.once("echo tail; exec </dev/null >/dev/null 2>&1; sleep 0.7; exit 7")
    assert (result.status, result.exit_code, result.output) == (FAILED, 7, "tail\n")
    result = harness.once("echo tail; kill -SEGV $$")
    assert (result.exit_code, result.output) == (-11, "tail\n")


def test_output_just_before_exit_is_kept(harness: Bench) -> None:
    """The terminal reader gets EIO while the kernel may still hold output."""
    for number in range(20):
        result = harness.once(f"seq 1 {number * 200}; printf 'the tail %s' {number}; exit {number}")
        assert result.output.splitlines()[-1] == f"the tail {number}"
        assert result.exit_code == number


def test_other_waiters_cannot_reap_agents(harness: Bench) -> None:
    """Waiting for any child in this process must never return an agent."""
    over = threading.Event()
    agent_pids: set[int] = set()
    taken: list[int] = []

    def steal() -> None:
        while not over.wait(0.001):
            with contextlib.suppress(ChildProcessError):
                taken.append(os.waitpid(-1, os.WNOHANG)[0])

    thread = threading.Thread(target=steal)
    thread.start()
    try:
        for code in range(1, 9):
            process = harness.host.spawn(spec("sh", "-c", f"exit {code}"))
            agent_pids.add(process.pid)
            notice = process.wait(LONG)
            assert notice is not None
            assert notice.exit_code == code
            process.terminal.close()
    finally:
        over.set()
        thread.join()
    assert not agent_pids & set(taken)


@pytest.mark.parametrize("profile", ["exec", "inky"])
def test_cancel_interrupts_wait_on_silent_agent(harness: Bench, profile: str) -> None:
    text = (
        f"sleep {sleep_argument(7601)}"
        if profile == "exec"
        else f"[[grandchild {sleep_argument(7601)}]]\n[[silent 3600]]"
    )
    agent, control = harness.open(profile), HeldTurn()
    request = TurnRequest(run_id="run_1", attempt=1, input=text, ladder=KillEscalation())
    with ThreadPoolExecutor(1) as pool:
        turn = pool.submit(agent.run_turn, request, control)
        eventually(lambda: sleeping_pids(7601), description="it sleeps")
        control.cancel()
        assert turn.result().status is CANCELLED
    agent.close(KillEscalation().key)
    assert sleeping_pids(7601) == []


_ASK = r"""
import os, select, sys, tty, time
tty.setraw(0)
asks = b"\x1b[6n \x1b[c \x1b[>c \x1b[5n \x1b[?u \x1b]11;?\x07 \x1b[>0q \x1b[?2026$p"
for asked in asks.split():
    for byte in asked:
        os.write(1, bytes([byte]))
        time.sleep(0.002)
    if not select.select([0], [], [], 60)[0]:
        os._exit(9)
    os.read(0, 1024)
os.write(1, b"> ready\r\n")
time.sleep(60)
"""


def test_fragmented_terminal_queries_are_answered(harness: Bench) -> None:
    """Without a reply, the program exits with status 9 before it is ready."""
    directory = harness.directory / "asking.d"
    directory.mkdir()
    (harness.directory / "ask.py").write_text(_ASK)
    (directory / "asks.toml").write_text(
        f'name = "asks"\nkind = "screen"\nready_seconds = 20\n'
        f'argv = ["{{python}}", "-I", "{harness.directory / "ask.py"}"]\n'
        "[screen]\nsettle_seconds = 0.2\n[screen.composer]\nstart = '^> ready()$'\n"
    )
    with bench(harness.directory / "other", profiles=directory) as other:
        agent = other.open("asks")
        assert agent.is_alive()


def test_blank_startup_fails_and_unknown_dialog_waits(harness: Bench) -> None:
    directory = harness.directory / "starts.d"
    directory.mkdir()
    for name, shell, seconds in (("blank", "sleep 60", 1.5), ("strange", "echo are you sure; sleep 60", 30)):
        (directory / f"{name}.toml").write_text(
            f'name = "{name}"\nkind = "screen"\nready_seconds = {seconds}\nargv = ["sh", "-c", "{shell}"]\n'
            "[screen]\nsettle_seconds = 0.1\nready_without = 0.5\nunknown_seconds = 0.3\n"
            "[screen.composer]\nstart = '^> ()$'\n"
        )
    with bench(harness.directory / "starts", profiles=directory) as other:
        with pytest.raises(AgentError) as caught:
            other.open("blank")
        assert caught.value.code == "agent_not_ready"
        result = other.turn(other.open("strange"), "hello")
        assert result.status is TurnStatus.WAITING
        assert result.question is not None
        assert "are you sure" in result.question.text


@pytest.mark.parametrize(("banner", "unseen"), [("Welcome", 60), ("Hidden", 5)])
def test_startup_waits_for_the_banner_or_a_longer_silence(harness: Bench, banner, unseen) -> None:
    directory = harness.directory / f"{banner}.d"
    directory.mkdir()
    (directory / "late.toml").write_text(
        'name = "late"\nkind = "screen"\n'
        """argv = ["sh", "-c", "printf '> '; sleep 1; printf '\\\\rWelcome\\\\n> '; sleep 600"]\n"""
        f"[screen]\nsettle_seconds = 0.1\nunseen_seconds = {unseen}\nbanner = '{banner}'\n"
        "[screen.composer]\nstart = '^> ?()$'\n"
    )
    with bench(harness.directory / banner, profiles=directory) as other:
        assert "Welcome" in other.open("late").snapshot().text


def test_terminal_query_is_answered_once() -> None:
    """Queries are stripped from viewer output, so viewers never answer them."""
    cleaner, replies, drawn = EscapeFilter(), b"", ""
    for byte in b"ab\x1b[6n\x1b]11;?\x07\x1b[c\x1b[6":
        for piece in cleaner.feed(bytes([byte])):
            if isinstance(piece, Query):
                replies += reply_to_query(piece, TerminalState(40, 100, 1, 3))
            elif isinstance(piece, str):
                drawn += piece
    assert replies == b"\x1b[1;3R\x1b]11;rgb:1010/1010/1010\x1b\\\x1b[?62;22c"
    assert drawn == "ab"


def test_mass_kill_does_not_delay_deadline_extensions(harness: Bench) -> None:
    host = harness.host
    spawned = [host.spawn(spec("sh", "-c", f"sleep {sleep_argument(7604)} & wait", life=30)) for _ in range(60)]
    ended, kept = spawned[:20], spawned[20:]
    took: list[float] = []
    with ThreadPoolExecutor(20) as pool:
        killed = [pool.submit(host.kill, process.agent_id) for process in ended]
        while not all(each.done() for each in killed) or len(took) < 20:
            begun = time.monotonic()
            host.extend({process.agent_id: boottime() + 30 for process in kept})
            took.append(time.monotonic() - begun)
            threading.Event().wait(0.01)
    assert all(each.result() for each in killed)
    assert sorted(took)[len(took) * 9 // 10] < 1.0, f"{max(took):.2f} s at most"
    assert all(process.wait(timedelta(0)) is None for process in kept)
    for process in kept:
        assert host.kill(process.agent_id)
    assert sleeping_pids(7604) == []


_LEFT = {
    "setsid": "setsid sleep {0} &",
    "double-fork": "( ( sleep {0} & ) & )",
    "deaf": "(trap '' HUP INT TERM; sleep {0}) &",
    "without-environment": "env -i setsid sleep {0} &",
}


@pytest.mark.parametrize("end", ["exit", "cancel"])
def test_detached_grandchildren_are_killed(harness: Bench, end: str, tmp_path) -> None:
    script = "\n".join(each.format(sleep_argument(7605)) for each in _LEFT.values())
    control, wait = HeldTurn(), f"while :; do sleep {sleep_argument(7606)}; done"
    with ThreadPoolExecutor(1) as pool:
        text = f"{script}\n" + (f"until [ -e {tmp_path}/seen ]; do sleep 0.02; done" if end == "exit" else wait)
        turn = pool.submit(harness.once, text, control=control)
        eventually(lambda: len(sleeping_pids(7605)) == len(_LEFT), description="all of them")
        control.cancel() if end == "cancel" else (tmp_path / "seen").touch()
        result = turn.result()
    assert result.status is (DONE if end == "exit" else CANCELLED)
    assert result.tree_empty
    assert sleeping_pids(7605) + sleeping_pids(7606) == []


def test_agent_has_tty_and_streams_output(harness: Bench) -> None:
    """With a pipe, the program would buffer 4,096 bytes of output."""
    control = HeldTurn()
    script = "import sys, time; print(sys.stdin.isatty(), sys.stdout.isatty()); time.sleep(60)"
    with ThreadPoolExecutor(1) as pool:
        turn = pool.submit(harness.once, f'python3 -c "{script}"', control=control)
        eventually(lambda: "True True" in control.text, description="its first words while it works")
        assert not turn.done()
        control.cancel()
        assert turn.result().status is CANCELLED


def test_exit_kills_grandchildren(harness: Bench) -> None:
    agent = harness.open("inky")
    result = harness.turn(agent, f"[[grandchild {sleep_argument(7602)}]]\n[[exit 0]]")
    assert result.exit_code == 0
    harness.close_agents()
    assert sleeping_pids(7602) == []
