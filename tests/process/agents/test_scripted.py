"""Test agents with scripted faults."""

import itertools
import resource
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from oah.ports.agent import TurnRequest, TurnStatus
from oah.testing import processes
from tests.support import eventually
from tests.support.agents import ledger_agent
from tests.support.agents.fleet_agents import install_fleet_agents
from tests.support.agents.turns import HeldTurn
from tests.support.checks.ledger import LedgerRun, judge, read_ledger
from tests.support.harnesses.terminals import QUICK_LADDER, Bench, bench, sleep_argument, sleeping_pids

DONE, FAILED, CANCELLED, TIMED_OUT = TurnStatus.COMPLETED, TurnStatus.FAILED, TurnStatus.CANCELLED, TurnStatus.TIMED_OUT


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    install_fleet_agents(profiles := tmp_path_factory.mktemp("profiles"))
    with bench(tmp_path_factory.mktemp("harness"), profiles=profiles / "agents.d") as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


def test_script_controls_output_and_exit(harness: Bench) -> None:
    agent = harness.open("scripted")
    assert harness.turn(agent, "hello\n[[say there]]").output == "said: hello\nthere\n"
    result = harness.turn(agent, "[[status 6]]")
    assert (result.status, result.exit_code, result.keep_warm) == (FAILED, 6, True)
    result = harness.turn(agent, "[[say last]]\n[[exit 0]]")
    assert (result.status, result.output, result.keep_warm) == (DONE, "last\n", False)


def test_echo_and_raw_mode_change_nothing_about_the_answer(harness: Bench) -> None:
    agent = harness.open("scripted")
    harness.turn(agent, "[[echo on]]")
    assert harness.turn(agent, "with echo").output == "said: with echo\n"
    assert harness.turn(agent, "[[raw]]\nraw\n[[cooked]]").output == "said: raw\n"
    assert harness.turn(agent, "cooked again").output == "said: cooked again\n"


def test_broken_and_split_characters_do_not_break_the_answer(harness: Bench) -> None:
    result = harness.turn(harness.open("scripted"), "[[bytes e29883 41 ff c3a9 e298 42 0a]]")
    assert result.status is DONE
    assert result.output == "☃A\ufffdé\ufffdB\n"


def test_spinner_output_keeps_final_frame(harness: Bench) -> None:
    assert harness.turn(harness.open("scripted"), "[[spinner 0.3]]").output == "done\n"


def test_a_program_that_never_ends_its_turn_runs_into_the_timeout(harness: Bench) -> None:
    for text in ("[[no-marker]]\nx", "[[hang]]", "[[dialog Proceed?]]"):
        agent = harness.open("scripted")
        assert harness.turn(agent, text, timeout=0.5).status is TIMED_OUT


def test_signal_ignoring_process_tree_is_killed(harness: Bench) -> None:
    agent = harness.open("scripted")
    text = f"[[ignore INT,TERM,HUP,QUIT]]\n[[grandchild {sleep_argument(7401)}]]\n[[say go]]\n[[hang]]"
    result = harness.turn(agent, text, control=HeldTurn(cancel_when="go"))
    assert (result.status, result.tree_empty) == (CANCELLED, True)
    assert sleeping_pids(7401) == []


def test_a_stopped_program_is_killed_too(harness: Bench) -> None:
    agent = harness.open("scripted")

    class CancelsOnceStopped(HeldTurn):
        def cancel_requested(self) -> bool:
            return processes.state(agent.started_process.pid) == "T"

    result = harness.turn(agent, "[[stop]]", control=CancelsOnceStopped())
    assert (result.status, result.tree_empty) == (CANCELLED, True)


def test_a_program_that_gives_its_terminal_up_is_ended(harness: Bench) -> None:
    result = harness.turn(harness.open("scripted"), "[[say before]]\n[[leave]]")
    assert (result.status, result.output, result.tree_empty) == (FAILED, "before\n", True)
    assert result.error_code == "agent_killed"


def test_a_flood_keeps_head_and_tail_in_constant_memory(harness: Bench) -> None:
    """Memory stays bounded over 40 MB of output, and dropped bytes are counted."""
    agent = harness.open("scripted")
    harness.turn(agent, "[[flood 4000000]]")
    before = _resident_kib()
    result = harness.turn(agent, "[[say first]]\n[[flood 40000000]]\n[[say last]]", timeout=120)
    grown = _resident_kib() - before
    assert result.status is DONE
    assert result.output.startswith("first\n")  # Later output may have been dropped.
    assert "\n0123456789abcde\n" in result.output[:200]
    assert result.output.endswith("\nlast\n")
    assert len(result.output.encode()) <= 1024 * 1024
    assert grown < 64 * 1024, f"{grown} KiB more"


def _resident_kib() -> int:
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * resource.getpagesize() // 1024


def test_ledger_agent_records_process_lifetimes(harness: Bench, tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    env = {"OAH_LEDGER": str(ledger)}

    def both_have_written(run):
        counts = Counter(line.pid for line in read_ledger(ledger) if line.run == run)
        return len(counts) == 2 and min(counts.values()) >= 15

    for name in ("run_a", "run_b"):
        agent = harness.open("ledger", env=env, run_id=name)
        agent.bind(run_id=name, attempt=2)
        control, request = HeldTurn(), TurnRequest(run_id=name, attempt=2, input="60 grandchild", ladder=QUICK_LADDER)
        with ThreadPoolExecutor(1) as pool:
            turn = pool.submit(agent.run_turn, request, control)
            eventually(lambda name=name: both_have_written(name), description="the agent and its grandchild write")
            control.cancel()
        assert (turn.result().status, turn.result().tree_empty) == (CANCELLED, True)
    lines = read_ledger(ledger)
    assert len({line.pid for line in lines}) == 4, "two agents and their grandchildren"
    assert {(line.session, line.run, line.attempt) for line in lines} == {("ses_1", "run_a", 2), ("ses_1", "run_b", 2)}
    runs = [
        LedgerRun(run=name, session="ses_1", position=place, attempt=2) for place, name in enumerate(("run_a", "run_b"))
    ]
    assert judge(lines, runs) == []
    own = [line.at for line in lines if line.pid == lines[0].pid]
    gaps = [after - before for before, after in itertools.pairwise(own)]
    assert sorted(gaps)[len(gaps) // 2] < 100_000_000


def test_checker_detects_overlapping_attempts(harness: Bench, tmp_path: Path) -> None:
    """Negative control: the first attempt is still alive when the second starts."""
    ledger = tmp_path / "ledger"
    agent = ledger_agent.__file__
    text = f"""
import os, subprocess, sys
for attempt in ("1", "2"):
    env = dict(os.environ, OAH_LEDGER={str(ledger)!r}, OAH_SESSION_ID="s", OAH_RUN_ID="r", OAH_ATTEMPT=attempt)
    subprocess.Popen([sys.executable, {str(agent)!r}, "60"], env=env)
"""
    harness.turn(harness.open("python"), text)
    eventually(lambda: len({line.attempt for line in read_ledger(ledger)}) == 2, description="both attempts wrote")
    eventually(
        lambda: judge(read_ledger(ledger), [LedgerRun(run="r", session="s", position=1, attempt=2)]),
        description="a violation",
    )


def test_the_scripted_agent_needs_nothing_but_python(harness: Bench) -> None:
    agent = harness.open("scripted")
    assert agent.process is not None
    command = Path(f"/proc/{agent.process.pid}/cmdline").read_bytes().split(b"\0")
    assert b"-I" in command
    assert b"-S" in command
    assert agent.close(timedelta(seconds=5))
