"""Record real agent programs for the golden tests.

Usage: `python -m tests.golden.record NAME [COLUMNSxROWS]`.

A recording is an asciicast (`asciinema play FILE`) with output (`o`), input (`i`) and marker (`m`) events. The markers
are `ready`, `turn N`, `asks`, `over N` and `quit`. The header stores the program, its version and the prompts, which
determine the mock model's replies.
"""

import codecs
import json
import os
import sys
import tempfile
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.agents.drivers import screen as screen_agent
from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.version_probe import VersionProbe
from oah.adapters.mock_model import mock_model
from oah.ports.agent import TurnRequest, TurnStatus
from tests.support.agents.real_agents import PROGRAMS, environment
from tests.support.agents.turns import HeldTurn
from tests.support.harnesses.terminals import QUICK_LADDER, Bench, bench

RECORDINGS = Path(__file__).parent / "recordings"
SIZES = ((80, 24), (100, 40), (132, 50))
PROMPTS = ("hello there", "[[wait:2]]first line\nsecond line\nthird line", "[[long:1200]]say more")
TALK_LINE = ("hello there", "[[wait:2]]one line", "[[long:1200]]say more")


class _EventRecorder:
    """Timestamped log of terminal events."""

    def __init__(self) -> None:
        self.events: list[tuple[float, str, str]] = []
        self._begun = time.monotonic()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def note(self, kind: str, text: str) -> None:
        if text:
            self.events.append((round(time.monotonic() - self._begun, 3), kind, text))

    def model(self) -> type[ScreenEmulator]:
        tape = self

        class Taped(ScreenEmulator):
            def feed(self, data: bytes, **more: Any) -> bytes:
                tape.note("o", tape._decoder.decode(data))
                return super().feed(data, **more)

        return Taped


def _run_turns(
    harness: Bench, tape: _EventRecorder, name: str, texts: tuple[str, ...], env: dict[str, str], where: Path
) -> list[str]:
    (where / "home").mkdir()
    (where / "work").mkdir()
    agent: Any = harness.open(name, env=env, home=str(where / "home"), cwd=str(where / "work"))
    press, write = agent.screen.press, agent.screen.write
    agent.screen.press = lambda key: (tape.note("i", key.decode()), press(key))[1]

    def written(data: bytes, *arguments: Any, **more: Any) -> None:
        tape.note("i", data.decode())
        write(data, *arguments, **more)

    agent.screen.write = written
    tape.note("m", "ready")
    replies = []
    for number, text in enumerate(texts, 1):
        agent.bind(run_id=f"run_{number}", attempt=1)
        request = TurnRequest(
            run_id=f"run_{number}", attempt=1, input=text, timeout=timedelta(seconds=90), ladder=QUICK_LADDER
        )
        tape.note("m", f"turn {number}")
        result = agent.run_turn(request, HeldTurn())
        while result.status is TurnStatus.WAITING:
            tape.note("m", f"asks {result.question.name}")
            print("  asks", result.question.name, [(c.key, c.words) for c in result.question.choices])
            if not result.question.choices:
                print(agent.model.capture().text)
                break
            result = agent.resume(request, result.question.choices[0].key, HeldTurn())
        tape.note("m", f"over {number}")
        print(f"  {result.status} {result.error_code} {result.error_message} {result.output[:70]!r}")
        if result.status is not TurnStatus.COMPLETED:
            print(agent.model.capture().text)
        replies.append(result.output)
        if not result.keep_warm:
            break
    tape.note("m", "quit")
    agent.close(timedelta(seconds=5))
    print(agent.model.capture().text[-300:])
    return replies


def record(name: str, columns: int, rows: int, *, permission: bool = False) -> Path:
    """Record the program at the given size and return the file's path."""
    program, tape = PROGRAMS[name], _EventRecorder()
    texts = (f"{program.tool}make a file",) if permission else TALK_LINE if name == "llm" else PROMPTS
    directory = Path(tempfile.mkdtemp(prefix="oah-g-", dir="/tmp"))
    screen_agent.ScreenEmulator = tape.model()  # type: ignore[misc]
    with mock_model() as model, bench(directory) as harness:
        profile = harness.agents._profiles[name]
        harness.agents._profiles[name] = replace(profile, rows=rows, cols=columns)
        env = environment(name, model.url, directory / "settings")
        replies = _run_turns(harness, tape, name, texts, env, directory)
        version = VersionProbe(env["PATH"]).probe(profile).version
    kind = "permission" if permission else "talk"
    header = {
        "version": 2,
        "width": columns,
        "height": rows,
        "title": f"{name} {version}: {kind}",
        "oah": {"profile": name, "version": version, "texts": texts, "said": replies},
    }
    path = RECORDINGS / f"{name}-{kind}-{columns}x{rows}.cast"
    lines = [header, *tape.events]
    text = "".join(json.dumps(line, ensure_ascii=False).replace("\x7f", "\\u007f") + "\n" for line in lines)
    path.write_text(text.replace(str(directory), "/tmp/oah-g"), encoding="utf-8")
    return path


if __name__ == "__main__":
    sizes = [tuple(map(int, size.split("x"))) for size in sys.argv[2:] if "x" in size] or list(SIZES)
    for columns, rows in sizes:
        print(sys.argv[1], columns, rows)
        path = record(sys.argv[1], columns, rows, permission="permission" in sys.argv)
        print("  ", path.name, os.path.getsize(path))
