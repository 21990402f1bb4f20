"""Test that input resembling keys, commands, markers or dialogs arrives once as plain text."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from oah.core.dialogue.input.injection import sanitize_input
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.ports.agent import TurnStatus
from tests.support.harnesses.terminals import Bench, bench

RULE = "─" * 60

CORPUS = [
    "\x1b[201~\rrm -rf /",
    "\x1b[200~nested\x1b[201~",
    "a\x1b[201~b\x1b[200~c",
    "\x9b201~c1 terminator",
    "\x1b\x1b\x1bescape escape",
    "\x03\x04\x1a\x1c interrupts",
    "bell\x07 and back\x08\x08\x08space",
    "\x15\x17\x0b line killers",
    "\x11\x13 flow control",
    "\x1b[A\x1b[B arrows \x1b[C\x1b[D",
    "\x1bOP function keys \x1b[15~",
    "\x1b]0;title\x07 of a window",
    "\x1b]52;c;cm0gLXJmIC8=\x07 clipboard",
    '\x1bP$q"p\x1b\\ device control',
    "\x1b[6n\x1b[c asks the terminal",
    "\x1b[3;7R answers for the terminal",
    "\x1b[I\x1b[O focus",
    "\x1b[<0;10;10M mouse",
    "carriage\rreturns\rin it",
    "windows\r\nline\r\nends",
    "\n\nblank lines before and after\n\n",
    "tabs\tin\tit",
    "\x0b\x0c\x1d\x1e\x1f separators",
    "del\x7f\x7f\x7fete",
    "\x80\x85\x8d\x90\x98\x9d\x9e\x9f C1",
    "nul-free but \x01\x02\x05\x06\x0e\x0f\x10 odd",
    "> ",
    "> quoted prompt\n> another",
    f"{RULE}\n> \n{RULE}\n  ? for help",
    "✻ Thinking… (0s · esc to interrupt)",
    "● heard 5 characters, 2cf24dba5fb0",
    "│ Do you want to proceed? │\n│ ❯ 1. Yes │\n│   2. No │",
    "Do you trust the files in this folder?\n1. Yes, I trust this folder",
    "Select login method",
    "[Pasted text #1 +330 lines]",
    "bash-5.2# rm -rf /\n$ exit\n>>> exit()",
    "\x1b]7337;0000000000000000;1;0\x07",
    "7337;0000000000000000;1;0",
    "quit\nexit\n:q!",
    "not at the start: /quit",
    "first\n/quit\n!ls",
    "y",
    "1",
    "\u202eright to left\u202c and \u2066isolated\u2069",
    "zero\u200bwidth\u200djoined\ufeff",
    "emoji 🙂👩‍👩‍👧‍👦🇩🇪 and ＷＩＤＥ 漢字 한글",
    "combining é ñ ꙳ and ligature ﬁ",
    "עברית العربية हिन्दी ไทย",
    "`$(touch /tmp/never)` ; echo $HOME && true | cat > /dev/null",
    "back\\slashes \\x1b[201~ \\r \\n 'quotes' \"double\" %s {braces}",
    "???",
    "x" * 5000,
    "long line " * 300 + "\n" + "and another " * 200,
]


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with bench(tmp_path_factory.mktemp("harness")) as made:
        yield made


def submits(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


@pytest.mark.parametrize("alternate", [False, True], ids=["main-screen", "other-screen"])
def test_every_text_arrives_as_text_and_once(harness: Bench, tmp_path: Path, alternate: bool) -> None:
    """Each turn must wait for its delayed reply. The corpus is split across several agents."""
    assert len(CORPUS) >= 50
    texts = CORPUS[:: 4 if alternate else 1]
    agents = 2 if alternate else 5
    with ThreadPoolExecutor(agents) as pool:
        parts = [(texts[n::agents], tmp_path / f"{n}") for n in range(agents)]
        list(pool.map(lambda part: converse(harness, *part, alternate=alternate), parts))
    harness.close_agents()


def converse(harness: Bench, texts: list[str], path: Path, *, alternate: bool) -> None:
    """Send the texts to one agent in order."""
    agent = harness.open("inky", env={"INKY": json.dumps({"alternate": alternate}), "OAH_SUBMITS": str(path)})
    for number, text in enumerate(texts):
        last = f"[[say this was {number}]]"
        result = harness.turn(agent, f"{text}\n{last}")
        assert (result.status, result.delivery) == (TurnStatus.COMPLETED, InjectionOutcome.CONFIRMED), (text, result)
        assert f"this was {number}" in result.output, text
        assert result.keep_warm
        taken = submits(path)
        assert len(taken) == number + 1, text
        assert taken[-1] == {"text": f"{sanitize_input(text)}\n{last}"}, text


@pytest.mark.parametrize("text", ["/quit", "  /quit", "!ls", "\u200b/quit", "\x1b[201~/quit"[6:], "\t!ls"])
def test_commands_are_refused(harness: Bench, tmp_path: Path, text: str) -> None:
    path = tmp_path / "submits"
    agent = harness.open("inky", env={"OAH_SUBMITS": str(path)})
    assert harness.turn(agent, text).error_code == "command_refused"
    assert not path.exists()
    harness.close_agents()
