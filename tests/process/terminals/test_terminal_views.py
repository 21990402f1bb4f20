"""Test terminal streaming, snapshots and separation of user keystrokes from run input."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.terminal.live_view import LiveView
from oah.core.dialogue.terminal.ring_buffer import RING_BUFFER_BYTES
from oah.core.model.ids import SessionId
from oah.errors import AgentError
from oah.ports.agent import TurnStatus
from tests.support import eventually
from tests.support.harnesses.terminals import Bench, bench

SOON = timedelta(seconds=5)
SESSION = SessionId("ses_1")

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("views")) as made:
        yield made


@pytest.fixture
def harness(shared: Bench) -> Iterator[Bench]:
    yield shared.fresh()
    shared.close_agents()


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as made:
        yield made


def live_of(harness: Bench) -> LiveView:
    found = harness.agents._context.live_views.find(SESSION)
    assert found is not None
    return found


class Follower:
    """A viewer with its own emulator, initialized from a snapshot."""

    def __init__(self, live: LiveView) -> None:
        self.live, self.model = live, ScreenEmulator(rows=40, columns=100)
        snapshot = live.snapshot()
        self.model.feed(snapshot.paint)
        self.at = snapshot.offset

    def same(self) -> bool:
        """Read pending output and return whether the screen matches the agent's."""
        while data := self.live.read(self.at, 65536):
            self.model.feed(data)
            self.at += len(data)
        assert data == b""
        return self.model.capture().lines == self.live.screen().lines


@pytest.mark.parametrize("profile", ["shell", "inky"])
def test_late_viewer_matches_agent_screen(harness: Bench, profile: str) -> None:
    agent = harness.open(profile)
    live = live_of(harness)
    assert harness.turn(agent, "echo first" if profile == "shell" else "first").status is TurnStatus.COMPLETED
    viewer = Follower(live)
    assert viewer.same()
    text = "for i in 1 2 3; do echo again $i; done" if profile == "shell" else "[[lines 5]]\n[[say again 3]]"
    assert harness.turn(agent, text).status is TurnStatus.COMPLETED
    eventually(viewer.same, within=5)
    assert "again 3" in viewer.model.capture().text


def test_stalled_viewer_does_not_block_agent(harness: Bench) -> None:
    """Skipped bytes are counted exactly."""
    agent = harness.open("shell")
    live = live_of(harness)
    at = live._terminal.end
    result = harness.turn(agent, "yes 0123456789012345678901234567890123456789 | head -c 20000000; echo; echo over")
    assert result.status is TurnStatus.COMPLETED
    assert live._terminal.end - at > 20_000_000
    assert live.read(at, 10) is None
    snapshot = live.snapshot()
    assert snapshot.offset == live._terminal.end
    viewer = ScreenEmulator(rows=40, columns=100)
    viewer.feed(snapshot.paint)
    assert "over" in viewer.capture().text
    kept = live.read(live._terminal.end - RING_BUFFER_BYTES, RING_BUFFER_BYTES)
    assert kept is not None and len(kept) == RING_BUFFER_BYTES


def test_terminal_state_reports_current_run(harness: Bench, pool: ThreadPoolExecutor) -> None:
    agent = harness.open("shell")
    live = live_of(harness)
    reading = harness.directory / "reading"
    turn = pool.submit(harness.turn, agent, f": > {reading}; read line; echo got $line")
    eventually(reading.exists, description="the command has started")
    assert live.state().run_id == "run_1" and not turn.done()
    live.send_keys(b"hello\r", SOON)
    assert "got hello" in turn.result(timeout=60).output
    assert live.state().run_id is None
    version = live.state().version
    waiting = pool.submit(live.wait, live._terminal.end, version, timedelta(seconds=10))
    assert agent.close(timedelta(0))
    waiting.result(timeout=60)
    assert live.state().ended
    assert harness.agents._context.live_views.find(SESSION) is None
    with pytest.raises(AgentError) as refused:
        live.send_keys(b"x", SOON)
    assert refused.value.code == "agent_gone"


def test_user_draft_is_not_merged_with_input(harness: Bench, pool: ThreadPoolExecutor) -> None:
    """Input waits for the user's line to end. If it does not, the input is rejected and the agent stays warm."""
    agent = harness.open("shell")
    live = live_of(harness)
    live.send_keys(b"echo by han", SOON)
    turn = pool.submit(harness.turn, agent, "echo by queue")
    eventually(lambda: live.state().run_id == "run_1", description="bound")
    time_of_silence(live)
    assert not turn.done()
    live.send_keys(b"d\r", SOON)
    result = turn.result(timeout=60)
    assert (result.status, result.output.strip()) == (TurnStatus.COMPLETED, "by queue")
    assert "by hand" in live.screen().text
    live.send_keys(b"rm -r", SOON)
    live.detach_writer()
    assert harness.turn(agent, "echo fine").output.strip() == "fine"


@pytest.mark.parametrize("profile", ["shell", "python"])
def test_input_waits_for_user_command(harness: Bench, pool: ThreadPoolExecutor, profile: str) -> None:
    """A program may discard input sent before its prompt."""
    agent = harness.open(profile)
    live = live_of(harness)
    marked = harness.directory / f"hand-{profile}"
    text = "echo by queue" if profile == "shell" else "print('by queue')"
    for _ in range(3):  # The user's line finishes quickly or is invalid.
        live.send_keys(b"true\r", SOON)
        result = harness.turn(agent, text)
        assert (result.status, result.output.strip()) == (TurnStatus.COMPLETED, "by queue")
    if profile == "shell":
        live.send_keys(f"until [ -e {marked} ]; do sleep 0.05; done; echo by hand\r".encode(), SOON)
        turn = pool.submit(harness.turn, agent, text)
        eventually(lambda: live.state().run_id is not None, description="bound")
        time_of_silence(live)
        assert not turn.done()
        marked.touch()
        result = turn.result(timeout=60)
        assert (result.status, result.output.strip()) == (TurnStatus.COMPLETED, "by queue")
        assert "by hand" in live.screen().text


def test_unfinished_user_command_is_not_disturbed(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.adapters.agents.drivers.marker._PROMPT_WAIT_SECONDS", 0.3)
    agent = harness.open("shell")
    live_of(harness).send_keys(b"for i in 1 2 3\r", SOON)  # The shell waits for more input.
    result = harness.turn(agent, "echo by queue")
    assert (result.error_code, result.keep_warm) == ("composer_not_empty", True)
    monkeypatch.undo()
    live_of(harness).send_keys(b"\x03", SOON)
    assert harness.turn(agent, "echo fine").output.strip() == "fine"


def test_rejected_long_line_does_not_block_input(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = harness.open("shell")
    with pytest.raises(AgentError) as refused:
        live_of(harness).send_keys(b"x" * 5000 + b"\r", SOON)
    assert refused.value.code == "line_too_long"
    monkeypatch.setattr("oah.adapters.agents.drivers.marker._PROMPT_WAIT_SECONDS", 0.3)
    assert harness.turn(agent, "echo by queue").output.strip() == "by queue"


@pytest.mark.parametrize(
    ("profile", "line", "text"),
    [
        ("shell", "PROMPT_COMMAND='true'; PS1='$ '", "echo by queue"),
        ("shell", "", "echo by queue"),
        ("python", "", "print('by queue')"),
    ],
)
def test_prompt_returns_after_user_command(harness: Bench, profile: str, line: str, text: str) -> None:
    """This also holds after an empty line or a shell startup file that sets prompt variables."""
    agent = harness.open(profile)
    harness.turn(agent, "kept=1")
    live_of(harness).send_keys(f"{line}\r".encode(), SOON)
    result = harness.turn(agent, text)
    assert (result.status, result.output.strip()) == (TurnStatus.COMPLETED, "by queue")
    assert harness.turn(agent, "echo $kept" if profile == "shell" else "kept").output.strip() == "1"


@pytest.mark.parametrize(
    ("profile", "line", "text"), [("shell", "sleep 0.2", "echo by queue"), ("python", "x", "print('by queue')")]
)
def test_multiline_user_input_loses_no_run_input(harness: Bench, profile: str, line: str, text: str) -> None:
    """The program prompts before reading the second line and is interrupted during the third."""
    agent, live = harness.open(profile), live_of(harness)
    for keys in ("", line, "\x03"):
        live.send_keys(b"\r", SOON)
        live.send_keys(keys.encode() if keys == "\x03" else f"{keys}\r".encode(), SOON)
        result = harness.turn(agent, text)
        assert (result.status, result.output.strip()) == (TurnStatus.COMPLETED, "by queue")


def test_typeahead_after_user_command_is_read(harness: Bench) -> None:
    """Run input can arrive at any time after user lines. Input left unread by a run is discarded."""
    agent, live, marked = harness.open("shell"), live_of(harness), harness.directory / "first"
    live.send_keys(f"until [ -e {marked} ]; do sleep 0.05; done\r".encode(), SOON)
    live.send_keys(b"echo the $((1 + 1))nd\r", SOON)
    marked.touch()
    eventually(lambda: "the 2nd" in live.screen().text, within=10, description="it is read")
    assert harness.turn(agent, "echo by queue").output.strip() == "by queue"


def test_verbose_user_command_blocks_input_until_done(harness: Bench, pool: ThreadPoolExecutor) -> None:
    agent = harness.open("shell")
    live, marked = live_of(harness), harness.directory / "done"
    flood = f"yes 0123456789 | head -c {3 * RING_BUFFER_BYTES}; until [ -e {marked} ]; do sleep 0.05; done"
    begun = live._terminal.end
    live.send_keys(f"{flood}\r".encode(), SOON)
    eventually(
        lambda: live._terminal.end - begun >= 3 * RING_BUFFER_BYTES, within=20, description="all output is written"
    )
    turn = pool.submit(harness.turn, agent, "echo by queue")
    eventually(lambda: live.state().run_id is not None, description="bound")
    time_of_silence(live)
    assert not turn.done()
    marked.touch()
    assert turn.result(timeout=60).output.strip() == "by queue"


def test_prompt_is_detected_despite_later_output(harness: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """A background job keeps printing."""
    agent = harness.open("shell")
    live, begun = live_of(harness), live_of(harness)._terminal.end
    live.send_keys(f"(yes 0123456789 | head -c {3 * RING_BUFFER_BYTES}) &\r".encode(), SOON)
    eventually(
        lambda: live._terminal.end - begun >= 3 * RING_BUFFER_BYTES, within=20, description="all output is written"
    )
    monkeypatch.setattr("oah.adapters.agents.drivers.marker._PROMPT_WAIT_SECONDS", 0.3)
    assert harness.turn(agent, "echo by queue").output.strip().startswith("by queue")


def time_of_silence(live: LiveView) -> None:
    """Wait briefly for terminal activity."""
    live.wait(live._terminal.end, live.state().version, timedelta(seconds=0.4))


def test_keystrokes_wait_for_input_delivery(harness: Bench) -> None:
    agent = harness.open("inky")
    live = live_of(harness)
    terminal = agent.started_process.terminal
    typed = threading.Event()

    def person() -> None:
        live.send_keys(b"z", SOON)
        typed.set()

    with terminal.input_lock:
        thread = threading.Thread(target=person)
        thread.start()
        assert not typed.wait(0.2)
    thread.join(60)
    assert typed.is_set()
    eventually(
        lambda: "> z" in agent.model.capture().text or agent.model.capture().text.count("z") > 0,
        description="the key shows",
    )
    with terminal.input_lock, ThreadPoolExecutor(1) as other, pytest.raises(AgentError) as refused:
        other.submit(live.send_keys, b"y", timedelta(seconds=0.1)).result()
    assert refused.value.code == "typing_busy"


def test_a_writer_resizes_and_leaves_the_size_as_it_was(harness: Bench) -> None:
    agent = harness.open("shell")
    live = live_of(harness)
    live.resize(rows=24, columns=80)
    assert (live.state().rows, live.state().columns) == (24, 80)
    assert harness.turn(agent, "stty size").output.strip() == "24 80"
    assert len(live.screen().lines) == 24
    live.detach_writer()
    assert harness.turn(agent, "stty size").output.strip() == "40 100"
