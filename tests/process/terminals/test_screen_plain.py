"""Test the screen driver with programs that have a plain prompt or none."""

import json
import re
import time
from collections.abc import Iterator

import pytest

from oah.core.model.messaging.delivery import InjectionOutcome
from oah.ports.agent import TurnRequest, TurnStatus
from tests.support import eventually
from tests.support.agents.real_agents import node
from tests.support.harnesses.terminals import Bench, HeldTurn, bench
from tests.support.source import ROOT

DONE = TurnStatus.COMPLETED

_PROFILE = """
name = "{name}"
kind = "screen"
argv = {argv}
quit = "\\u0004"
ready_seconds = 20
[env]
TERM = "xterm-256color"
[screen]
settle_seconds = 0.4
unseen_seconds = 1.5
[screen.composer]
start = '{start}'
at_cursor = true
footer = 0
[screen.submit]
blind = {blind}
multiline = true
window_seconds = 2
[screen.reply]
echo = '{echo}'
"""
_PROGRAMS = {
    "bash": ('["bash", "--noprofile", "--norc", "-i"]', r"^bash-[0-9.]+[#$] ?(.*)$"),
    "python": ('["{python}", "-i", "-q"]', r"^>>> ?(.*)$"),
    "node": (f'["{node()}", "-i"]', r"^> ?(.*)$"),
    "sqlite": ('["sqlite3"]', r"^sqlite> ?(.*)$"),
    "repl": ('["{python}", "-c", "import code; code.interact(\'\')"]', r"^>>> ?(.*)$"),
    "cat": ('["cat"]', "^(.*)$"),
    "sink": ('["sh", "-c", "stty -echo; cat >swallowed"]', "^(.*)$"),
}


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    directory = tmp_path_factory.mktemp("harness")
    profiles = directory / "agents.d"
    profiles.mkdir()
    for name, (argv, start) in _PROGRAMS.items():
        # A blind profile takes a silent program for ready, so it would type before a slow interpreter's first prompt.
        echo, blind = (start, "false") if start != "^(.*)$" else ("^(.+)$", "true")
        text = _PROFILE.format(name=name, argv=argv, start=start, echo=echo, blind=blind)
        (profiles / f"{name}.toml").write_text(text)
    example = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/how-to/add-an-agent.md").read_text(), re.DOTALL)[-1]
    program = 'while printf "> "; read a; do printf "Continue? [y/n] "; read b; echo "got $b"; done'
    (profiles / "tool.toml").write_text(example.replace('["tool"]', json.dumps(["sh", "-c", program])))
    with bench(directory, profiles=profiles) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


_TALKS = {
    "bash": [
        ("echo hi there", "hi there"),
        ("for i in 1 2; do\necho n$i\ndone", "n1\nn2"),
        ("sleep 1; echo late", "late"),
    ],
    "python": [("print('hi')", "hi"), ("x = 6 * 7", ""), ("x", "42")],
    "node": [("console.log('hi')", "hi\nundefined"), ("6 * 7", "42")],
    "sqlite": [("select 6 * 7;", "42"), ("select 'hi';", "hi")],
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.system if name == "sqlite" else ()) for name in _TALKS]
)
def test_an_interpreter_confirms_and_answers(harness: Bench, name: str) -> None:
    agent = harness.open(name)
    talk = _TALKS[name]
    for text, answer in talk:
        result = harness.turn(agent, text)
        assert (result.status, result.delivery, result.keep_warm) == (DONE, InjectionOutcome.CONFIRMED, True), (
            text,
            result,
        )
        assert result.output.strip() == answer


def test_silence_does_not_end_interpreter_turn(harness: Bench) -> None:
    begun = time.monotonic()
    result = harness.turn(harness.open("bash"), "sleep 2.5; echo over")
    assert result.output.strip() == "over"
    assert time.monotonic() - begun > 2.5


def test_guides_profile_answers_a_program_that_reads_lines(harness: Bench) -> None:
    agent = harness.open("tool")
    assert harness.turn(agent, "deploy").question.name == "confirm"
    result = agent.resume(TurnRequest(run_id="run_1", attempt=1, input="deploy"), "yes", HeldTurn())
    assert (result.status, result.output.strip().endswith("got y")) == (DONE, True)


def test_cat_confirms_every_line(harness: Bench) -> None:
    agent = harness.open("cat")
    for text in ("hello", "another line", "漢字 🙂"):
        result = harness.turn(agent, text)
        assert (result.status, result.delivery) == (DONE, InjectionOutcome.CONFIRMED)
        assert text in result.output


def test_a_sink_is_unverified_once(harness: Bench) -> None:
    agent = harness.open("sink")
    result = harness.turn(agent, "hello")
    assert (result.status, result.delivery, result.output) == (DONE, InjectionOutcome.UNVERIFIED, "")
    swallowed = harness.directory / "swallowed"
    eventually(lambda: swallowed.read_text() == "hello\n", description="it was given once")


@pytest.mark.parametrize("size", [255, 1023, 1024, 4095])
def test_lines_that_a_cooked_terminal_takes_arrive_whole(harness: Bench, size: int) -> None:
    result = harness.turn(harness.open("cat"), "x" * size)
    assert (result.status, result.delivery) == (DONE, InjectionOutcome.CONFIRMED)
    assert result.output.replace("\n", "").count("x") == size


def test_overlong_line_is_rejected_before_typing(harness: Bench) -> None:
    agent = harness.open("cat")
    for text in ("x" * 4096, "x" * 65536, "漢" * 1400):
        result = harness.turn(agent, text)
        assert (result.status, result.error_code, result.keep_warm) == (TurnStatus.FAILED, "line_too_long", True)
    assert harness.turn(agent, "short").output.strip().splitlines()[-1] == "short"
