"""Replay recordings through screen classification and turn detection, using the recorded timestamps."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.screen_profile import ScreenProfile, parse_screen_profile
from oah.core.dialogue.screens import turn
from oah.core.dialogue.screens.classify import ScreenClassification, ScreenState, classify_screen
from oah.core.dialogue.screens.reply import extract_reply, is_reply_truncated

RECORDINGS = Path(__file__).parent / "recordings"
TICK = 0.1
"""Polling interval in seconds while there is no output, as in the driver."""

Mutation = Callable[[str], str]


@cache
def rules_of(profile: str) -> ScreenProfile:
    """Return a profile's screen rules."""
    found = load_profiles()[profile]
    return parse_screen_profile(found.tables, compile_re2, source=found.source)


@dataclass(frozen=True)
class Recording:
    """A recording's header and its (seconds, kind, text) events."""

    path: Path
    profile: str
    version: str
    columns: int
    rows: int
    texts: tuple[str, ...]
    said: tuple[str, ...]
    events: tuple[tuple[float, str, str], ...]

    @property
    def rules(self) -> ScreenProfile:
        return rules_of(self.profile)


@cache
def recording(name: str) -> Recording:
    """Load a recording by file name."""
    path = RECORDINGS / name
    first, *rest = path.read_text(encoding="utf-8").splitlines()
    header = json.loads(first)
    own = header["oah"]
    return Recording(
        path=path,
        profile=own["profile"],
        version=own["version"],
        columns=header["width"],
        rows=header["height"],
        texts=tuple(own["texts"]),
        said=tuple(own["said"]),
        events=tuple((at, kind, text) for at, kind, text in map(json.loads, rest)),
    )


def names(kind: str) -> list[str]:
    """List the recordings of one kind: `talk` or `permission`."""
    return sorted(path.name for path in RECORDINGS.glob(f"*-{kind}-*.cast"))


@dataclass
class ReplayedTurn:
    """Result of replaying one turn.

    `over_at` is when the replay detected the end and captured `reply`. `ended_at` is when the recording driver did.
    """

    number: int
    begun_at: float
    over_at: float | None = None
    reply: str = ""
    cut: bool = False
    ended_at: float = 0.0
    conditions: list[ScreenState] = field(default_factory=list)
    asked: list[turn.NeedsAnswer] = field(default_factory=list)


class Replay:
    """Evaluate a recording as the driver would, after transforming its output with `mutate`."""

    def __init__(self, recorded: Recording, mutate: Mutation = lambda text: text) -> None:
        self.recorded = recorded
        self.model = ScreenEmulator(rows=recorded.rows, columns=recorded.columns)
        self.turns: list[ReplayedTurn] = []
        self.start: list[ScreenState] = []
        """Conditions before the first turn, without consecutive duplicates."""
        self.asking: list[ScreenClassification] = []
        """Screen classifications at each `asks` marker."""
        self._mutate = mutate
        self._state: turn.TurnState | None = None
        self._mark = 0
        self._before = ""
        self._play()

    def _play(self) -> None:
        last_tick = 0.0
        for at, kind, text in self.recorded.events:
            for tick in _ticks(last_tick, at):
                self._inspect_screen(tick)
                last_tick = tick
            match kind:
                case "o":
                    self.model.feed(self._mutate(text).encode())
                    if self._state is not None:
                        self._state = turn.record_output(self._state, at)
                case "i":
                    self._typed(text, at)
                case "m":
                    self._marked(text, at)

    def _typed(self, text: str, at: float) -> None:
        submit = self.recorded.rules.injection.submit.decode()
        if self._state is not None:
            self._state = turn.record_keystroke(self._state, at)
        elif text == submit and self.turns and self.turns[-1].over_at is None:
            self._state = turn.TurnState(at)

    def _marked(self, text: str, at: float) -> None:
        word, _, rest = text.partition(" ")
        if word == "turn":
            screen = self.model.capture()
            composer = classify_screen(screen, self.recorded.rules.screen).composer
            self._mark = screen.scrolled + (composer.first if composer is not None else screen.row)
            self.turns.append(ReplayedTurn(int(rest), at))
            self._state = None
            self._before = self._reply()
        elif word == "over" and self.turns:
            self._inspect_screen(at)
            self.turns[-1].ended_at = at
            self._state = None
        elif word == "asks":
            self.asking.append(classify_screen(self.model.capture(), self.recorded.rules.screen))

    def _inspect_screen(self, now: float) -> None:
        reading = classify_screen(self.model.capture(), self.recorded.rules.screen)
        seen = self.turns[-1].conditions if self.turns else self.start
        if not seen or seen[-1] is not reading.condition:
            seen.append(reading.condition)
        if self._state is None or self.turns[-1].over_at is not None:
            return
        said = self._reply() if reading.condition is ScreenState.READY else self._before
        self._state, verdict = turn.evaluate_turn(
            self._state, reading, answered=bool(said) and said != self._before, now=now, rules=self.recorded.rules.turn
        )
        if isinstance(verdict, turn.TurnFinished | turn.NoActivity):
            self.turns[-1].over_at, self.turns[-1].reply = now, self._reply()
            rules, text = self.recorded.rules, self.recorded.texts[self.turns[-1].number - 1]
            screen = self.model.capture()
            self.turns[-1].cut = is_reply_truncated(screen, text, rules.reply, rules.screen.composer, mark=self._mark)
        elif isinstance(verdict, turn.NeedsAnswer):
            self.turns[-1].asked.append(verdict)

    def _reply(self) -> str:
        rules = self.recorded.rules
        text = self.recorded.texts[self.turns[-1].number - 1] if self.turns else ""
        return extract_reply(self.model.capture(), text, rules.reply, rules.screen.composer, mark=self._mark)


def _ticks(begin: float, end: float) -> Iterator[float]:
    tick = begin + TICK
    while tick < end:
        yield tick
        tick += TICK


def sizes(recordings: list[str]) -> dict[str, set[tuple[int, int]]]:
    """Return the recorded terminal sizes by profile."""
    found: dict[str, set[tuple[int, int]]] = {}
    for each in map(recording, recordings):
        found.setdefault(each.profile, set()).add((each.columns, each.rows))
    return found


def expected_phrases(text: str) -> tuple[str, ...]:
    """Return the phrases expected in the mock model's reply, in order."""
    import re

    plain = " ".join(re.sub(r"\[\[.*?\]\](?!\])", "", text, flags=re.DOTALL).split())
    rows = re.search(r"\[\[long:(\d+)\]\]", text)
    more = () if rows is None else tuple(f"row {row} of a long answer" for row in range(int(rows[1]) // 25))
    return (f"heard={plain}", *more)
