"""Test input delivery and turn completion with a full-screen agent that has scripted faults."""

import hashlib
import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from oah.adapters.agents.drivers.output_collector import PROGRESS_SECONDS
from oah.adapters.agents.drivers.pending_question import MAX_UNPROMPTED_CHANGES
from oah.adapters.agents.drivers.screen import ScreenAgent
from oah.adapters.agents.drivers.screen_turn import summarize_screen
from oah.adapters.agents.terminal.screen_terminal import ScreenTerminal
from oah.core.dialogue.screens.reply import TRUNCATION_NOTICE
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.runs.question import Choice
from oah.core.model.runs.timeout import TimeoutReason
from oah.errors import AgentError, Conflict, InvalidRequest
from oah.ports.agent import TurnRequest, TurnResult, TurnStatus
from oah.ports.store.fleet.commands import InputDelivery
from tests.support import eventually
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import QUICK_LADDER, TESTING_AGENTS, Bench, bench, sleep_argument, sleeping_pids

pytestmark = pytest.mark.expensive

DONE, FAILED, CANCELLED, WAITING = TurnStatus.COMPLETED, TurnStatus.FAILED, TurnStatus.CANCELLED, TurnStatus.WAITING
_STARTS = {
    "inky-login": "echo Select login method; sleep 60",
    "inky-ends": "echo goodbye; exit 3",
    "inky-dumb": "echo starting; sleep 60",
}
PATIENCE = timedelta(seconds=30)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    directory = tmp_path_factory.mktemp("harness")
    profiles = directory / "agents.d"
    profiles.mkdir()
    text = (TESTING_AGENTS / "inky.toml").read_text()
    for name, shell in _STARTS.items():
        own = text.replace('name = "inky"', f'name = "{name}"', 1)
        if name == "inky-dumb":
            own = own.replace("ready_seconds = 20", "ready_seconds = 1")
        argv = f'argv = ["sh", "-c", "{shell}"]'
        own = "\n".join(argv if line.startswith("argv") else line for line in own.splitlines())
        (profiles / f"{name}.toml").write_text(own)
    (profiles / "inky.toml").write_text(text)
    with bench(directory, profiles=profiles) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as made:
        yield made


class Inky:
    """An agent and the input submitted to it."""

    def __init__(self, harness: Bench, path: Path, **options: object) -> None:
        self.harness, self.path = harness, path
        env = {"INKY": json.dumps(options), "OAH_SUBMITS": str(path)}
        self.agent = cast(ScreenAgent, harness.open("inky", env=env))

    def turn(self, text: str, **more: Any) -> TurnResult:
        return self.harness.turn(self.agent, text, **more)

    def resume(self, answer: str | None, control: HeldTurn | None = None) -> TurnResult:
        request = TurnRequest(run_id="run_1", attempt=1, input="", timeout=timedelta(seconds=30), ladder=QUICK_LADDER)
        return self.agent.resume(request, answer, control or HeldTurn())

    @property
    def submits(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.path.read_text().splitlines()] if self.path.exists() else []

    @property
    def texts(self) -> list[str]:
        return [each["text"] for each in self.submits]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "submits"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]


# Input delivery


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"alternate": True},
        {"query": True, "blank": 0.7},
        {"hold": 0.3},
        {"loud": 3_000_000},
    ],
    ids=["plain", "other-screen", "asks-and-blank", "slow-keys", "loud"],
)
def test_a_conversation(harness: Bench, path: Path, options: dict[str, Any]) -> None:
    inky = Inky(harness, path, **options)
    texts = ["hello there", "one\ntwo\nthree", "row\n" * 40 + "the end"]
    for text in texts:
        result = inky.turn(text)
        assert (result.status, result.delivery, result.keep_warm) == (DONE, InjectionOutcome.CONFIRMED, True), result
        assert result.output == f"heard {len(text)} characters, {digest(text)}"
    assert inky.texts == texts


@pytest.mark.parametrize("size", [10, 63, 64, 65, 255, 256, 1023, 1024, 4095, 4096, 17_000, 65_536])
def test_texts_of_every_size_are_submitted_exactly_once(harness: Bench, path: Path, size: int) -> None:
    """These programs treat Enter immediately after a paste as a newline."""
    inky = Inky(harness, path)
    lines = "".join(f"row {n} of a long text that fills its line\n" for n in range(size // 20 + 1))
    text = lines[: size - 1] + "."
    result = inky.turn(text)
    assert (result.status, inky.texts) == (DONE, [text])


def test_a_long_line_without_bracketed_paste_is_submitted_once(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path, bracketed=False)
    texts = ["short", "x" * 60 + " y" * 300]
    for text in texts:
        assert inky.turn(text).status is DONE
    assert inky.texts == texts
    assert inky.turn("two\nlines").error_code == "input_rejected"
    assert inky.turn("goes on").status is DONE


def test_swallowed_enter_is_retried_without_retyping(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path, eat=2)
    assert inky.turn("hello").delivery is InjectionOutcome.CONFIRMED
    assert inky.texts == ["hello"]


def test_unsubmitted_input_fails_delivery(harness: Bench, path: Path) -> None:
    result = Inky(harness, path, stuck=True).turn("hello")
    assert (result.status, result.error_code, result.delivery) == (FAILED, "delivery_failed", InjectionOutcome.FAILED)
    assert (result.keep_warm, result.tree_empty) == (False, True)


@pytest.mark.journey
def test_user_draft_is_not_merged_with_input(harness: Bench, path: Path, monkeypatch: Any) -> None:
    inky = Inky(harness, path, draft="half a li")
    rules = inky.agent.screen.rules
    _shorten(inky, draft_timeout=timedelta(seconds=0.5))
    result = inky.turn("hello")
    assert (result.error_code, result.keep_warm, inky.texts) == ("composer_not_empty", True, [])
    assert "half a li" in inky.agent.snapshot().text
    inky.agent.screen.rules = rules
    inky.agent.screen.press(b"\x15")
    assert inky.turn("hello").status is DONE
    assert inky.texts == ["hello"]


def _shorten(inky: Inky, **more: Any) -> None:
    import dataclasses

    rules = inky.agent.rules
    inky.agent.screen.rules = dataclasses.replace(rules, injection=dataclasses.replace(rules.injection, **more))


def test_slash_command_requires_command_flag(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    result = inky.turn("/clear it")
    assert (result.error_code, result.keep_warm, inky.submits) == ("command_refused", True, [])
    inky.turn("/clear it", command=True)
    assert inky.submits[0] == {"text": "/clear it"}
    assert inky.submits[1]["command"]


@pytest.mark.release
def test_write_to_non_reading_agent_times_out(harness: Bench, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inky = Inky(harness, path)
    inky.turn("[[no-read]]", timeout=0.7)
    inky = Inky(harness, path, hold=3600)
    result = inky.turn("x" * 200_000)
    assert result.error_code == "agent_not_reading"
    inky = Inky(harness, path, hold=3600)
    control, typing = HeldTurn(), threading.Event()
    write = ScreenTerminal.write

    def record_call(screen: ScreenTerminal, *args: Any, **more: Any) -> None:
        typing.set()
        write(screen, *args, **more)

    monkeypatch.setattr(ScreenTerminal, "write", record_call)
    with ThreadPoolExecutor(1) as one:
        turn = one.submit(inky.turn, "x" * 200_000, control=control)
        assert typing.wait(30)
        control.cancel()
        assert turn.result().status is CANCELLED


# Turn completion


@pytest.mark.release
def test_silence_does_not_end_turn_and_spinner_is_idle(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    begun = time.monotonic()
    assert inky.turn("[[silent 2.5]]\n[[say done]]").output == "done"
    assert time.monotonic() - begun > 2.5
    result = inky.turn("[[dead 60]]", idle=timedelta(seconds=1.5), timeout=15)
    assert result.status is TurnStatus.TIMED_OUT
    assert result.error_code == TimeoutReason.IDLE


@pytest.mark.release
def test_prompt_like_reply_does_not_end_turn(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    for reply_text in ("> ", "Do you want to proceed?", "? for help", "─" * 60, "esc to interrupt", "$ "):
        result = inky.turn(f"[[say {reply_text}]]\n[[sleep 0.7]]\n[[say really over]]")
        assert (result.status, result.output.splitlines()[-1].strip()) == (DONE, "really over"), reply_text
    assert len(inky.texts) == 6


def test_terminal_answer_clears_question(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    result = inky.turn("[[permission]]\n[[say done]]")
    assert result.status is WAITING and inky.agent.has_pending_question()
    assert inky.agent.live_view is not None
    inky.agent.live_view.send_keys(b"1", timedelta(seconds=2))
    eventually(lambda: not inky.agent.has_pending_question(), within=10, description="it has left the screen")
    result = inky.resume(None)
    assert (result.status, result.output.splitlines()) == (DONE, ["answered 1", "done"])
    assert [each["text"] for each in inky.submits if each.get("dialog")] == ["1"]


def test_an_answer_that_comes_too_late_is_not_typed(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    assert inky.turn("[[permission]]\n[[say done]]").status is WAITING
    assert inky.agent.live_view is not None
    inky.agent.live_view.send_keys(b"3", timedelta(seconds=2))
    eventually(lambda: not inky.agent.has_pending_question(), within=10, description="it has left the screen")
    assert "answered 3" in inky.resume("1").output
    assert len(inky.texts) == 2


def test_a_long_reply_is_whole_and_is_shown_as_it_grows(harness: Bench, path: Path) -> None:
    control = HeldTurn()
    inky = Inky(harness, path)
    begun = time.monotonic()
    result = inky.turn("[[lines 100]]", control=control)
    lines = [line.strip() for line in result.output.splitlines()]
    assert lines == [f"line {n} of a long answer" for n in range(100)]
    assert control.text == result.output
    assert 3 < len(control.shown) < (time.monotonic() - begun) / PROGRESS_SECONDS + 5


def test_alternate_screen_keeps_tail_of_long_reply(harness: Bench, path: Path) -> None:
    result = Inky(harness, path, alternate=True).turn("[[lines 100]]")
    assert (result.status, result.output.splitlines()[-1].strip()) == (DONE, "line 99 of a long answer")


def test_agent_exit_is_reported(harness: Bench, path: Path) -> None:
    result = Inky(harness, path).turn("[[exit 7]]")
    assert (result.status, result.error_code, result.exit_code) == (FAILED, "exit_nonzero", 7)
    assert result.keep_warm is False
    result = Inky(harness, path).turn("[[kill]]")
    assert (result.error_code, result.exit_code) == ("agent_killed", -11)


@pytest.mark.parametrize("before", ["", "banner\n"])
def test_screen_summary_keeps_the_start_of_a_long_error(before):
    text = "Error: server notes failed\n" + "details\n" * 200 + "last line"
    summary = summarize_screen(before + text)
    assert summary.startswith("Error: server notes failed / details")
    assert summary.endswith("last line")
    assert summarize_screen(before + "Error: short").endswith("Error: short")
    assert len(summarize_screen(text.replace("Error", "Note"))) == 600


def test_a_cancel_interrupts_and_keeps_the_program(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    control = HeldTurn()
    request = TurnRequest(run_id="run_0", attempt=1, input="[[sleep 3600]]")
    turn = pool.submit(inky.agent.run_turn, request, control)
    eventually(lambda: inky.texts, description="it is submitted")
    control.cancel()
    result = turn.result()
    assert (result.status, result.keep_warm) == (CANCELLED, True)
    assert inky.turn("again").status is DONE


def test_a_cancel_of_a_program_that_ignores_keys_kills_it(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    control = HeldTurn()
    turn = pool.submit(inky.turn, f"[[grandchild {sleep_argument(7501)}]]\n[[no-read]]", control=control, timeout=None)
    eventually(lambda: sleeping_pids(7501), description="a grandchild")
    control.cancel()
    result = turn.result()
    assert (result.status, result.tree_empty) == (CANCELLED, True)
    assert sleeping_pids(7501) == []


def test_scrolled_off_reply_is_marked_truncated(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path, alternate=True)
    short = inky.turn("[[say all of it]]")
    assert (short.output, short.output_cut) == ("all of it", False)
    result = inky.turn("[[lines 60]]")
    assert result.status is DONE and result.output_cut
    first, *rest = result.output.splitlines()
    assert first == TRUNCATION_NOTICE
    assert rest[-1].strip() == "line 59 of a long answer" and "line 0 " not in result.output
    assert result.recording is not None
    recording = (harness.blobs.get(result.recording) or b"").decode()
    assert all(f"line {n} of a long answer" in recording for n in range(60))
    assert not inky.turn("[[say and on]]").output_cut


# Questions


def test_turn_resumes_after_dialog_answer(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    result = inky.turn("[[permission]]")
    assert result.status is WAITING
    assert result.question is not None
    assert (result.question.name, result.question.choices[0]) == ("permission", Choice("1", "Yes"))
    assert inky.agent.waiting
    assert not inky.agent.warm
    with pytest.raises(InvalidRequest) as caught:
        inky.resume("perhaps")
    assert caught.value.code == "answer_unfit"
    assert caught.value.hint is not None
    assert "1: Yes" in caught.value.hint
    result = inky.resume("no, and say why")
    assert (result.status, result.output) == (DONE, "answered 3")
    assert [each for each in inky.submits if each.get("dialog")] == [{"text": "3", "dialog": True}]
    with pytest.raises(Conflict):
        inky.resume("1")


def test_a_question_takes_free_text_and_an_unknown_dialog_asks_too(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    paused = inky.turn("[[question]]\n[[unknown]]")
    assert paused.question is not None
    assert paused.question.name == "question"
    paused = inky.resume("dark blue")
    assert (paused.status, paused.question is not None and paused.question.name) == (WAITING, "unknown")
    assert paused.question is not None
    assert "nobody has ever asked" in paused.question.text
    result = inky.resume("y")
    assert (result.status, result.output.splitlines()) == (DONE, ["answered dark blue", "answered y"])


def test_continuous_typing_does_not_block_answer(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    assert inky.turn("[[permission]]").status is WAITING
    live, over = inky.agent.live_view, threading.Event()
    assert live is not None

    def type_on() -> None:
        while not over.wait(0.1):
            live.send_keys(b"\x00", timedelta(seconds=5))

    typing = pool.submit(type_on)
    eventually(lambda: inky.agent.started_process.terminal.pressed_at > 0, within=10, description="the first key")
    resuming = pool.submit(inky.resume, "1")
    try:
        eventually(
            lambda: any(each.get("dialog") for each in inky.submits), within=10, description="the answer is typed"
        )
    finally:
        over.set()
    typing.result(timeout=60)
    assert resuming.result(timeout=20).output == "answered 1"


COUNTS = "Continuing in {seconds} s…"


def test_a_dialog_that_counts_down_is_one_question(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    paused = inky.turn(f"[[countdown 1000 0.2 {COUNTS}]]")
    assert paused.status is WAITING and paused.question is not None and "Continuing in " in paused.question.text
    before = inky.agent.snapshot().text
    eventually(lambda: inky.agent.snapshot().text != before, within=10, description="it counts")
    assert inky.agent.has_pending_question()
    result = inky.resume("1")
    assert (result.status, result.output) == (DONE, "answered 1")
    assert [each["text"] for each in inky.submits if each.get("dialog")] == ["1"]


def test_a_dialog_that_answers_itself_is_left_and_no_answer_is_typed(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    assert inky.turn(f"[[countdown 25 0.1 {COUNTS}]]\n[[say done]]").status is WAITING
    eventually(lambda: not inky.agent.has_pending_question(), within=10, description="it has answered itself")
    result = inky.resume("1")
    assert (result.status, result.output.splitlines()) == (DONE, ["answered by itself", "done"])
    assert len(inky.texts) == 1


@pytest.mark.journey
def test_unrecognized_countdown_raises_bounded_questions(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    paused = [inky.turn("[[countdown 1000 0.7 patience {}]]")]
    for _ in range(MAX_UNPROMPTED_CHANGES):
        eventually(lambda: not inky.agent.has_pending_question(), within=10, description="it has become another")
        paused.append(inky.resume(None))
    assert all(each.status is WAITING for each in paused)
    before = inky.agent.snapshot().text
    eventually(lambda: inky.agent.snapshot().text != before, within=10, description="it counts on")
    assert inky.agent.has_pending_question()
    again = inky.resume("1")
    assert again.status is WAITING and len(inky.texts) == 1
    assert inky.agent.live_view is not None
    inky.agent.live_view.send_keys(b"2", timedelta(seconds=2))
    eventually(lambda: not inky.agent.has_pending_question(), within=10, description="it has gone")
    assert inky.resume(None).output == "answered 2"


@pytest.mark.release
def test_a_policy_answers_without_a_wait(harness: Bench, path: Path) -> None:
    control = HeldTurn()
    control.answers = ["1", "yes"]
    result = Inky(harness, path).turn("[[permission]]\n[[permission]]", control=control)
    assert (result.status, result.output.splitlines()) == (DONE, ["answered 1", "answered 1"])
    assert len(control.asked) == 2


@pytest.mark.journey
def test_a_trust_dialog_at_the_start_asks_before_the_text_is_given(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path, trust=True)
    paused = inky.turn("hello")
    assert (paused.status, paused.question is not None and paused.question.name) == (WAITING, "trust")
    assert inky.submits == []
    result = inky.resume("1")
    assert (result.status, inky.texts) == (DONE, ["1", "hello"])


def test_terminal_answer_takes_precedence(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    inky.turn("[[permission]]")
    inky.agent.started_process.terminal.write(b"2", timedelta(seconds=1))
    eventually(lambda: any(each.get("dialog") for each in inky.submits), description="the dialog is answered")
    eventually(lambda: "Do you want to proceed" not in inky.agent.snapshot().text, description="the dialog disappears")
    result = inky.resume("1")
    assert (result.status, result.output) == (DONE, "answered 2")
    assert [each["text"] for each in inky.submits if each.get("dialog")] == ["2"]


def test_a_waiting_turn_can_be_cancelled_timed_out_and_closed(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    inky.turn("[[permission]]")
    control = HeldTurn()
    control.cancel()
    assert inky.resume(None, control).status is CANCELLED
    inky = Inky(harness, path)
    inky.turn("[[permission]]")
    control = HeldTurn()
    control.over = TimeoutReason.STEP
    result = inky.resume(None, control)
    assert (result.status, result.tree_empty) == (TurnStatus.TIMED_OUT, True)
    inky = Inky(harness, path)
    inky.turn("[[permission]]")
    assert inky.agent.close(timedelta(seconds=0.2))


@pytest.mark.journey
def test_login_prompt_fails_as_agent_blocked(harness: Bench, path: Path) -> None:
    result = Inky(harness, path).turn("[[login]]")
    assert (result.status, result.error_code) == (FAILED, "agent_blocked")
    assert "Select login method" in (result.error_message or "")


# Steering


def draft(inky: Inky) -> str:
    composer = inky.agent.screen.classify().composer
    return composer.draft if composer is not None else ""


def start_turn(inky: Inky, pool: ThreadPoolExecutor, text: str) -> Future[TurnResult]:
    turn = pool.submit(inky.turn, text)
    eventually(lambda: inky.texts or turn.done(), description="it is submitted")
    return turn


@pytest.mark.journey
def test_steer_is_delivered_to_live_turn(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    gate = path.with_name("gate")
    prompt = f"[[until {gate}]]\n[[say over]]"
    turn = start_turn(inky, pool, prompt)
    assert inky.agent.steer("and this\nas well", PATIENCE) is InputDelivery.DELIVERED
    gate.touch()
    assert turn.result().status is DONE
    assert inky.texts == [prompt, "and this\nas well"]


def test_steer_is_not_typed_into_dialog_or_draft(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    gate = path.with_name("gate")
    turn = start_turn(inky, pool, f"[[draft half a li]]\n[[until {gate}]]")
    eventually(lambda: draft(inky) == "half a li", description="the draft has replaced the submitted prompt")
    assert inky.agent.steer("hello", timedelta(seconds=0.7)) is InputDelivery.MISSED
    inky.agent.started_process.terminal.write(b"\x15", timedelta(seconds=1))
    gate.touch()
    assert turn.result().status is DONE
    turn = pool.submit(inky.turn, "[[permission]]")
    assert turn.result().status is WAITING
    assert inky.agent.steer("hello", timedelta(seconds=0.5)) is InputDelivery.MISSED
    assert "hello" not in inky.texts


def test_steer_does_not_send_slash_command(harness: Bench, path: Path, pool: ThreadPoolExecutor) -> None:
    inky = Inky(harness, path)
    turn = start_turn(inky, pool, "[[sleep 1.5]]")
    assert inky.agent.steer("/quit", PATIENCE) is InputDelivery.MISSED
    assert turn.result().status is DONE
    assert len(inky.submits) == 1


# Between turns


def test_warm_agent_terminal_is_serviced(harness: Bench, path: Path) -> None:
    """Between turns, the agent queries its terminal and writes more than the buffers hold."""
    inky = Inky(harness, path)
    inky.turn("hello")
    terminal = inky.agent.started_process.terminal
    terminal.write(b"\x1b[200~[[ask]]\n[[flood 8000000]]\n[[say through]]\x1b[201~", timedelta(seconds=2))
    eventually(lambda: "[[ask]]" in inky.agent.snapshot().text, description="the paste")
    terminal.write(b"\r", timedelta(seconds=1))
    eventually(lambda: "cursor True" in inky.agent.snapshot().text, within=60, description="it went through")
    eventually(lambda: "  through" in inky.agent.snapshot().text, description="the last line of the reply")
    assert inky.turn("again").status is DONE


def test_resize_reaches_agent_and_screen(harness: Bench, path: Path) -> None:
    inky = Inky(harness, path)
    inky.agent.resize(rows=30, columns=72)
    result = inky.turn("x" * 100)
    assert (result.status, inky.agent.snapshot().columns) == (DONE, 72)
    assert inky.texts == ["x" * 100]


# Startup failures


@pytest.mark.journey
def test_startup_failures_have_distinct_codes(harness: Bench, path: Path) -> None:
    for profile, code in (
        ("inky-login", "agent_blocked"),
        ("inky-ends", "agent_not_ready"),
        ("inky-dumb", "agent_not_ready"),
    ):
        with pytest.raises(AgentError) as caught:
            harness.open(profile)
        assert caught.value.code == code, caught.value.message
    assert harness.host.live_agent_ids() == ()
