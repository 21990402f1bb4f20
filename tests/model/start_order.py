"""Reference model of the start order: by class, then by the workspace's turn, then by priority, then by age.

It scans every waiting session and counts in exact fractions. It shares no code with OAH.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from fractions import Fraction

MAX_OVERTAKES = 8


@dataclass
class Session:
    name: str
    pool: str
    profile: str
    workspace: str
    cls: str = "interactive"
    priority: int = 0
    since: int = 0
    """The sequence number of the event that made the session wait."""
    host: str = ""
    warm_on: str = ""
    overtaken: int = 0

    @property
    def queue(self) -> tuple[str, str, str, str]:
        return self.pool, self.cls, self.profile, self.host


@dataclass
class Worker:
    name: str
    pool: str
    host: str
    profiles: list[str]
    cycle: list[str]
    """The classes in the order of the worker's coming turns."""


@dataclass
class StartOrder:
    """The waiting and the running sessions. `caps` is keyed by workspace or profile, and `weights` by workspace."""

    weights: dict[str, int]
    caps: dict[str, int]
    waiting: dict[str, Session] = field(default_factory=dict)
    running: dict[str, Session] = field(default_factory=dict)
    clocks: defaultdict[tuple[str, str], Fraction] = field(default_factory=lambda: defaultdict(Fraction))
    turns: defaultdict[tuple[str, str, str], Fraction] = field(default_factory=lambda: defaultdict(Fraction))
    unused_turns: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    passed_by: set[tuple[str, str, str, str]] = field(default_factory=set)
    """The queues that waited while turns were given without them. Their workspaces keep their own order of turns."""

    def list_next(self, worker: Worker) -> list[Session]:
        """Return the sessions that the worker may start next. There are several if workspaces tie for the turn."""
        offered = [each for each in self.waiting.values() if self._is_open(each, worker) and self._has_room(each)]
        cls = next((cls for cls in ["resume", *worker.cycle] if any(each.cls == cls for each in offered)), None)
        offered = [each for each in offered if each.cls == cls]
        answered = [each for each in offered if each.warm_on and cls == "resume"]
        if answered:
            return [min(answered, key=lambda each: each.since)]
        latest = min((self._latest_turn(each, offered) for each in offered), default=0)
        workspaces = {each.workspace for each in offered if self._turn(each) <= latest}
        return [self._choose([each for each in offered if each.workspace == name]) for name in sorted(workspaces)]

    def start(self, worker: Worker, session: Session) -> None:
        """Record that the worker has claimed the session."""
        if not (session.warm_on and session.cls == "resume"):
            self._use_turn(worker, session)
        session.overtaken = 0
        self.running[session.name] = self.waiting.pop(session.name)
        self.passed_by &= {each.queue for each in self.waiting.values() if not each.warm_on}

    def return_turn(self, session: Session) -> None:
        """Record that a claimed session did not start, because its files are on another host."""
        self.unused_turns[session.pool, session.cls, session.workspace] += 1

    def _use_turn(self, worker: Worker, session: Session) -> None:
        if session.cls in worker.cycle:
            used = worker.cycle.index(session.cls) + 1
            worker.cycle = worker.cycle[used:] + worker.cycle[:used]
        rivals = [each for each in self.waiting.values() if (each.pool, each.cls) == (session.pool, session.cls)]
        self.passed_by |= {each.queue for each in rivals if not (each.warm_on or self._is_open(each, worker))}
        own = [each for each in rivals if each.workspace == session.workspace and self._is_open(each, worker)]
        cold = min((each for each in own if not each.warm_on), key=_rank, default=None)
        if cold is not None and _rank(cold) < _rank(session):
            cold.overtaken += 1
        account = (session.pool, session.cls, session.workspace)
        if self.unused_turns[account]:
            self.unused_turns[account] -= 1
        else:
            self.clocks[session.pool, session.cls] = self._turn(session)
            self.turns[account] = self._turn(session) + Fraction(1, self.weights[session.workspace])

    def _choose(self, sessions: list[Session]) -> Session:
        first = min(sessions, key=_rank)
        warm = [each for each in sessions if each.warm_on and each.priority == first.priority]
        return min(warm, key=_rank) if warm and first.overtaken < MAX_OVERTAKES else first

    def _turn(self, session: Session) -> Fraction:
        """Return the time of the workspace's next turn. Idle time earns no credit."""
        return max(self.turns[session.pool, session.cls, session.workspace], self.clocks[session.pool, session.cls])

    def _latest_turn(self, session: Session, offered: list[Session]) -> Fraction:
        """Return the latest turn that may still go before the session."""
        if session.warm_on or session.queue not in self.passed_by:
            return self._turn(session)
        return max(self._turn(each) for each in offered if each.queue == session.queue and not each.warm_on)

    def _is_open(self, session: Session, worker: Worker) -> bool:
        if session.warm_on:
            return session.warm_on == worker.name and (session.cls == "resume" or self._is_below_cap(session.profile))
        is_served = session.pool == worker.pool and session.profile in worker.profiles
        return is_served and session.host in ("", worker.host) and self._is_below_cap(session.profile)

    def _has_room(self, session: Session) -> bool:
        return bool(session.warm_on and session.cls == "resume") or self._is_below_cap(session.workspace)

    def _is_below_cap(self, name: str) -> bool:
        active = sum(name in (each.workspace, each.profile) for each in self.running.values())
        return name not in self.caps or active < self.caps[name]


def _rank(session: Session) -> tuple[int, int]:
    return -session.priority, session.since
