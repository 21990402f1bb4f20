"""Test that steering text is typed once, verified and never leaks into the next run."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.agents.drivers import steering_queue
from oah.adapters.agents.drivers.base import PtyAgent
from oah.ports.agent import TurnResult, TurnStatus
from oah.ports.store.fleet.commands import InputDelivery
from tests.support import eventually
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import Bench, bench, pass_time
from tests.support.waiting import until_exists

PATIENCE = timedelta(seconds=30)
BRIEF = timedelta(seconds=0.4)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as made:
        yield made


def start_turn(harness: Bench, pool: ThreadPoolExecutor, agent: PtyAgent, text: str) -> Future[TurnResult]:
    """Start a turn and wait for it to print `go`."""
    control = HeldTurn()
    turn = pool.submit(harness.turn, agent, text, control=control)
    eventually(lambda: "go" in control.text or turn.done(), description="the turn prints go")
    return turn


def start_steering(pool: ThreadPoolExecutor, agent: PtyAgent, text: str) -> Future[InputDelivery]:
    """Steer the running turn and wait until the text has been typed."""
    terminal = agent.started_process.terminal
    before = terminal.bytes_written
    delivery = pool.submit(agent.steer, text, PATIENCE)
    eventually(lambda: terminal.bytes_written > before, description="the text is typed")
    return delivery


@pytest.mark.parametrize(
    ("profile", "text", "answer"),
    [
        ("scripted", "[[say go]]\n[[dialog Really?]]", "answered: yes of course"),
        ("shell", "echo go; read -r line; echo heard $line", "heard yes of course"),
        ("python", "print('go')\nprint('heard', input())", "heard yes of course"),
    ],
)
def test_steer_is_typed_once_and_verified(
    harness: Bench, pool: ThreadPoolExecutor, profile: str, text: str, answer: str
) -> None:
    agent = harness.open(profile)
    turn = start_turn(harness, pool, agent, text)
    assert agent.steer("yes of course", PATIENCE) is InputDelivery.DELIVERED
    result = turn.result(20)
    assert (result.status, result.keep_warm) == (TurnStatus.COMPLETED, True)
    assert result.output.count("yes of course") == 1 and answer in result.output
    assert "yes" not in harness.turn(agent, text="echo next" if profile == "shell" else "").output


def test_several_texts_come_in_their_order(harness: Bench, pool: ThreadPoolExecutor) -> None:
    agent = harness.open("shell")
    turn = start_turn(harness, pool, agent, "echo go; for n in 1 2 3; do read -r line; echo got:$line; done")
    for word in ("one", "two", "three"):
        assert agent.steer(word, PATIENCE) is InputDelivery.DELIVERED
    assert turn.result(20).output.split() == ["go", "got:one", "got:two", "got:three"]


def test_a_program_in_raw_mode_gets_the_return_key(harness: Bench, pool: ThreadPoolExecutor) -> None:
    agent = harness.open("shell")
    reads = "import os, tty; tty.setraw(0); print('go', flush=True); print(ascii(os.read(0, 99)), end='')"
    turn = start_turn(harness, pool, agent, f'python3 -c "{reads}"; stty sane')
    agent.steer("key", PATIENCE)
    assert r"b'key\r'" in turn.result(20).output


@pytest.mark.parametrize("profile", ["shell", "python", "scripted"])
def test_unread_input_does_not_reach_next_run(
    harness: Bench, pool: ThreadPoolExecutor, profile: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steering_queue, "UNREAD_INPUT_SECONDS", 0.3)
    trap, gate = tmp_path / "trap", tmp_path / "gate"
    text = {
        "shell": f"echo go; {until_exists(gate)}; echo over",
        "python": f"import os, time\nprint('go')\nwhile not os.path.exists('{gate}'): time.sleep(0.05)\nprint('over')",
        "scripted": f"[[say go]]\n[[until {gate}]]\n[[say over]]",
    }[profile]
    agent = harness.open(profile)
    turn = start_turn(harness, pool, agent, text)
    delivery = start_steering(pool, agent, f"echo leaked > {trap}")
    pass_time(steering_queue.UNREAD_INPUT_SECONDS)
    gate.touch()
    assert delivery.result() is InputDelivery.UNVERIFIED
    result = turn.result(20)
    assert (result.status, result.keep_warm) == (TurnStatus.COMPLETED, True)
    again = harness.turn(agent, "echo next" if profile == "shell" else "")
    assert again.status is TurnStatus.COMPLETED and "leaked" not in again.output
    assert not trap.exists()


def test_typed_text_is_unverified_when_the_wait_for_its_echo_ends(monkeypatch):
    queue = steering_queue.SteeringQueue()

    def type_and_time_out(predicate, timeout):
        queue.pop()
        return predicate()

    queue.begin()
    monkeypatch.setattr(queue._changed, "wait_for", type_and_time_out)
    assert queue.send("unheard", BRIEF) is InputDelivery.UNVERIFIED


def test_agent_is_discarded_after_unverified_final_steer(harness, pool, tmp_path, monkeypatch):
    monkeypatch.setattr(steering_queue, "UNREAD_INPUT_SECONDS", 600)
    agent, gate = harness.open("shell"), tmp_path / "gate"
    turn = start_turn(harness, pool, agent, f"echo go; {until_exists(gate)}")
    delivery = start_steering(pool, agent, "unheard")
    gate.touch()
    assert delivery.result() is InputDelivery.UNVERIFIED
    assert not turn.result(20).keep_warm


def test_steer_reports_missed_or_unsupported(harness: Bench) -> None:
    agent = harness.open("shell")
    assert agent.steer("hello", BRIEF) is InputDelivery.MISSED
    assert "hello" not in harness.turn(agent, "echo quiet").output
    assert agent.steer("hello", BRIEF) is InputDelivery.MISSED
    assert harness.open("exec").steer("hello", PATIENCE) is InputDelivery.UNSUPPORTED
