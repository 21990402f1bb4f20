"""Shell runs that keep a ledger, from which order, overlap and files are checked without trusting OAH."""

import itertools
import random
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from oah.client import Client
from oah.errors import Conflict, Unavailable

AGENTS = ("shell", "exec")
WORKSPACE_WEIGHTS = {"large": 3, "medium": 2, "small": 1}
BUSY_SESSIONS = 4
RUNS_PER_SESSION = 25
_SCRIPT = (
    "found=$(cat state 2>/dev/null || echo 0); for tick in $(seq {ticks}); do "
    'echo "{session} {number} $OAH_ATTEMPT $found $(hostname)" >> {ledger}; {pause}; done; echo {number} > state'
)


class Line(NamedTuple):
    """A sign of life. `found` is the number of the run that last wrote the session's file."""

    session: str
    number: int
    attempt: int
    found: int
    host: str


class Workload:
    """Numbers each session's runs, and repeats a request until it is answered."""

    def __init__(self, url: str, key: str, ledger: Path) -> None:
        self._ledger = ledger
        self._ledger.touch()
        self.submitted: Counter[str] = Counter()
        self.stopping = threading.Event()
        self._client = Client(url, key, timeout=10)
        self._lines: list[Line] = []
        self._bytes_read = 0
        self._kinds = zip(itertools.cycle(AGENTS), itertools.cycle(WORKSPACE_WEIGHTS))
        for name, weight in WORKSPACE_WEIGHTS.items():
            with suppress(Conflict):  # The reply to an earlier request was lost.
                self._repeat(partial(self._client.create_workspace, name, weight=weight))

    def open_session(self) -> str:
        """Open a session with the next agent, in the next workspace."""
        agent, workspace = next(self._kinds)
        return str(self._repeat(partial(self._client.create_session, agent, workspace=workspace))["id"])

    def submit(self, session: str, *, ticks: int = 1, pause: str = "sleep 0.25") -> tuple[str, int]:
        """Return the session and the number of the new run."""
        number = self.submitted[session] + 1
        script = _SCRIPT.format(session=session, number=number, ticks=ticks, pause=pause, ledger=self._ledger)
        self._repeat(partial(self._client.submit, session, script, idempotency_key=f"{session}-{number}"))
        self.submitted[session] = number
        return session, number

    def _repeat[T](self, request: Callable[[], T]) -> T:
        while True:
            with suppress(Unavailable):
                return request()
            self.stopping.wait(0.5)

    def keep_busy(self, chance: random.Random) -> None:
        """Submit about one run a second until `stopping` is set."""
        sessions = [self.open_session() for _ in range(BUSY_SESSIONS)]
        while not self.stopping.wait(chance.uniform(0.3, 1.7)):
            self.submit(chance.choice(sessions), ticks=chance.choice((1, 1, 2, 4, 16)))

    def keep_rate(self, chance: random.Random, *, per_second: float) -> None:
        """Submit short runs until `stopping` is set, and catch up after a fault. Full sessions are closed."""
        sessions = [self.open_session() for _ in range(BUSY_SESSIONS)]
        full: list[str] = []
        due_at = time.monotonic()
        while not self.stopping.wait(max(due_at - time.monotonic(), 0)):
            due_at += 1 / per_second
            session, number = self.submit(chance.choice(sessions), ticks=2, pause="sleep 0.02")
            if number == RUNS_PER_SESSION:
                full = [*itertools.filterfalse(self._try_close, full), session]
                sessions[sessions.index(session)] = self.open_session()

    def _try_close(self, session: str) -> bool:
        with suppress(Conflict, Unavailable):
            if not self._client.runs(session=session, status="queued", limit=1):
                self._client.close_session(session)
                return True
        return False

    def read(self) -> list[Line]:
        """Return the ledger's complete lines."""
        with self._ledger.open("rb") as ledger:
            ledger.seek(self._bytes_read)
            rows = ledger.read().split(b"\n")[:-1]
        for row in rows:
            session, number, attempt, found, host = row.decode().split()
            self._lines.append(Line(session, int(number), int(attempt), int(found), host))
            self._bytes_read += len(row) + 1
        return self._lines

    def find_attempts(self, run: tuple[str, int]) -> list[Line]:
        """Return one line for each attempt of a run that has reached its agent."""
        return list(dict.fromkeys(line for line in self.read() if line.session == run[0] and line.number == run[1]))


def find_violations(lines: Iterable[Line], submitted: Counter[str]) -> Iterator[str]:
    """Yield each breach of order, exclusion or file continuity, and each run that never reached an agent."""
    by_session = defaultdict(list)
    for line in lines:
        by_session[line.session].append(line)
    for session, count in submitted.items():
        turns = [line for line, _ in itertools.groupby(by_session[session])]
        for before, after in itertools.pairwise(turns):
            if (after.number, after.attempt) <= (before.number, before.attempt):
                yield f"order or overlap: {after} follows {before}"
        for line in turns:
            # An interrupted attempt may have written the file on the same disk.
            if line.found != line.number - 1 and not (line.attempt > 1 and line.found == line.number):
                yield f"files: {line}"
        if missing := set(range(1, count + 1)) - {line.number for line in turns}:
            yield f"lost: runs {sorted(missing)} of {session}"
