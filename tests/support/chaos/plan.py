"""Generate a deterministic schedule of faults and submits from a seed and a duration.

Each resource gets time to recover between faults. A worker and its PTY host count as one resource, because losing both
at once is a documented limitation.

All seeds inject process faults. Odd seeds add faults of single stores, clocks and networks. Even seeds run on
replicated stores and add PostgreSQL switchovers and Sentinel failovers.
"""

import random
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

LEASE = 6.0
WORKERS = ("worker-1", "worker-2", "worker-3", "worker-4")
CONTROLLERS = ("controller", "controller-2")
POOLS = {"worker-1": "default", "worker-2": "default", "worker-3": "other", "worker-4": "other"}
NEAR = "near"
"""Network path from `worker-1` to the stores."""
FAR = "far"
"""Network path of all other processes."""
LONGEST_HARM = 2 * LEASE


class FaultKind(StrEnum):
    """Kinds of injected fault."""

    KILL = "kill"
    """SIGKILL; started again ``seconds`` later."""
    END = "end"
    """SIGTERM (a worker drains); started again ``seconds`` after it is gone."""
    STOP = "stop"
    """SIGSTOP for `seconds`."""
    KILL_HOST = "kill_host"
    STOP_HOST = "stop_host"
    REDIS_KEEPS = "redis_keeps"
    """Kill Redis after a snapshot and restart it with its data after `seconds`."""
    REDIS_EMPTY = "redis_empty"
    """Kill Redis and restart it empty."""
    REDIS_OLD = "redis_old"
    """Take a snapshot, then restart Redis from it `seconds` later."""
    REDIS_STOP = "redis_stop"
    REDIS_CLIENTS = "redis_clients"
    """CLIENT KILL TYPE normal, three times in a row."""
    REDIS_FLUSH = "redis_flush"
    REDIS_CLOCK = "redis_clock"
    """Offset the Redis clock by `amount` seconds."""
    REDIS_FAILOVER = "redis_failover"
    """Kill the primary, so that Sentinel promotes the replica."""
    REDIS_HANDOVER = "redis_handover"
    """SENTINEL FAILOVER, after which both servers accept writes for a while."""
    SQL_SWITCHOVER = "sql_switchover"
    """Restart the primary as a standby and promote the former standby."""
    SQL_FAST = "sql_fast"
    """Stop PostgreSQL with SIGINT and restart it after `seconds`."""
    SQL_CRASH = "sql_crash"
    """Stop PostgreSQL with SIGQUIT, forcing WAL recovery."""
    SQL_CLIENTS = "sql_clients"
    """Terminate all PostgreSQL connections."""
    SQL_CLOCK = "sql_clock"
    DELAY = "delay"
    """Delay traffic on a path, such as `near.redis`, by `amount` seconds."""
    LOSE = "lose"
    """Drop every `amount`-th reply on a path."""
    HOLE = "hole"
    """Block traffic but keep connections open."""
    CUT = "cut"


@dataclass(frozen=True, slots=True)
class Action:
    """A fault that starts `at` seconds into the plan and lasts `seconds`."""

    at: float
    harm: FaultKind
    target: str
    seconds: float = 0.0
    amount: float = 0.0

    def __str__(self) -> str:
        amount = f" {self.amount:g}" if self.amount else ""
        return f"{self.at:6.2f} {self.harm} {self.target}{amount} for {self.seconds:.2f}"


@dataclass(frozen=True, slots=True)
class PlannedSubmit:
    """A planned submit.

    `parent` is the `number` of an earlier one, `fields` extends the request body, and `may` lists acceptable statuses
    other than `completed`.
    """

    number: int
    at: float
    session: int
    text: str
    fields: dict[str, Any] = field(default_factory=dict)
    parent: int | None = None
    cancel_after: float | None = None
    may: frozenset[str] = frozenset()
    ordered: bool = True

    @property
    def on_busy(self) -> str:
        """The request's `on_busy` policy."""
        return str(self.fields.get("on_busy", "enqueue"))


@dataclass(frozen=True, slots=True)
class PlannedSession:
    """A session to create. `pauses` holds (start, end) times."""

    agent: str
    pool: str
    pauses: tuple[tuple[float, float], ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """The faults, sessions and submits of one chaos run."""

    seed: int
    seconds: float
    actions: tuple[Action, ...]
    conversations: tuple[PlannedSession, ...]
    submits: tuple[PlannedSubmit, ...]
    replicated: bool = False

    def __str__(self) -> str:
        head = f"seed {self.seed}, {self.seconds:g} s, {len(self.conversations)} sessions, {len(self.submits)} runs"
        return "\n".join([head, *map(str, self.actions)])


def make_plan(seed: int, seconds: float) -> Plan:
    """Generate the plan for a seed."""
    chance = random.Random(f"{seed}/{seconds:g}")
    conversations = tuple(_conversations(chance, seconds))
    replicated = seed % 2 == 0
    return Plan(
        seed,
        seconds,
        tuple((_failover_actions if replicated else _actions)(chance, seconds)),
        conversations,
        tuple(_plan_submits(chance, seconds, conversations)),
        replicated,
    )


# Fault generation

_PROCESSES = (*WORKERS, *CONTROLLERS, "api")
_WAYS = (f"{NEAR}.redis", f"{NEAR}.sql", f"{FAR}.redis", f"{FAR}.sql")
_WEIGHTS = {
    FaultKind.KILL: 8,
    FaultKind.END: 4,
    FaultKind.STOP: 7,
    FaultKind.KILL_HOST: 4,
    FaultKind.STOP_HOST: 2,
    FaultKind.REDIS_KEEPS: 1,
    FaultKind.REDIS_EMPTY: 2,
    FaultKind.REDIS_OLD: 2,
    FaultKind.REDIS_STOP: 2,
    FaultKind.REDIS_CLIENTS: 2,
    FaultKind.REDIS_FLUSH: 2,
    FaultKind.REDIS_CLOCK: 1,
    FaultKind.SQL_FAST: 1,
    FaultKind.SQL_CRASH: 2,
    FaultKind.SQL_CLIENTS: 2,
    FaultKind.SQL_CLOCK: 1,
    FaultKind.DELAY: 3,
    FaultKind.LOSE: 4,
    FaultKind.HOLE: 6,
    FaultKind.CUT: 2,
}
_REST = {"redis": 2.0, "postgres": 2.0, "api": 3.0, "controller": 3.0, "worker": 5.0}
"""Recovery time in seconds after a fault, by resource name prefix. The default is 1."""


def _actions(chance: random.Random, seconds: float) -> list[Action]:
    """Generate overlapping faults, with at most one per resource at a time."""
    free: dict[str, float] = {}
    found = []
    at = chance.uniform(1.0, 2.0)
    while at < seconds:
        action = _action(chance, at, _length(chance, seconds - at))
        resource = resource_of(action)
        if free.get(resource, 0.0) <= at:
            rest = next((rest for name, rest in _REST.items() if resource.startswith(name)), 1.0)
            free[resource] = at + action.seconds + rest
            found.append(action)
        at += chance.expovariate(1 / 1.2)
    return found


def _failover_actions(chance: random.Random, seconds: float) -> list[Action]:
    """Generate process faults, and a change of each store's primary about every 25 seconds."""
    found = [action for action in _actions(chance, seconds) if action.target in _PROCESSES]
    for kinds in ([FaultKind.SQL_SWITCHOVER], [FaultKind.REDIS_FAILOVER, FaultKind.REDIS_HANDOVER]):
        at = chance.uniform(0.1, 0.6) * min(seconds, 25)
        while at < seconds:
            found.append(Action(at, chance.choice(kinds), "primary"))
            at += chance.uniform(20, 30)
    return sorted(found, key=lambda action: action.at)


def _length(chance: random.Random, left: float) -> float:
    """Pick a fault duration, usually shorter than a lease."""
    long = chance.random() < 0.35
    return min(chance.uniform(1.1, 2.0) * LEASE if long else chance.uniform(0.05, 0.8) * LEASE, max(left, 0.5))


def resource_of(action: Action) -> str:
    """Name the server, process or network path that a fault affects."""
    if action.harm.startswith("redis"):
        return "redis"
    return "postgres" if action.harm.startswith("sql") else action.target


def _action(chance: random.Random, at: float, length: float) -> Action:
    harm = chance.choices(list(_WEIGHTS), weights=list(_WEIGHTS.values()))[0]
    short = min(length, chance.uniform(0.2, 4.0))
    match harm:
        case FaultKind.KILL | FaultKind.END | FaultKind.STOP:
            target = chance.choices(_PROCESSES, weights=[3] * len(WORKERS) + [2, 2, 3])[0]
            return Action(at, harm, target, short if target == "api" or harm is not FaultKind.STOP else length)
        case FaultKind.KILL_HOST | FaultKind.STOP_HOST:
            return Action(at, harm, chance.choice(WORKERS), length if harm is FaultKind.STOP_HOST else 0.0)
        case FaultKind.REDIS_CLOCK | FaultKind.SQL_CLOCK:
            amount = chance.choice((-1, 1)) * chance.choice((2, 10, 60, 3600))
            return Action(at, harm, "clock", 0.0, amount)
        case FaultKind.DELAY:
            return Action(at, harm, chance.choice(_WAYS), length, round(chance.uniform(0.01, 0.08), 3))
        case FaultKind.LOSE:
            return Action(at, harm, chance.choice(_WAYS), length, chance.choice((5, 10, 20)))
        case FaultKind.HOLE | FaultKind.CUT:
            return Action(at, harm, chance.choice((*_WAYS, NEAR, NEAR, FAR)), length)
        case FaultKind.REDIS_OLD | FaultKind.REDIS_STOP:
            return Action(at, harm, "redis", length if harm is FaultKind.REDIS_STOP else short)
        case FaultKind.REDIS_CLIENTS | FaultKind.REDIS_FLUSH | FaultKind.SQL_CLIENTS:
            return Action(at, harm, "clients", 0.0)
        case _:
            return Action(at, harm, "server", short)


# Workload generation

ASKING = "asking"
"""Profile of an agent whose every run waits for an approval."""
SESSIONS_PER_POOL = (("ledger", 5), ("shell", 3), (ASKING, 2))
RUNS_PER_SECOND = 3.5


def _conversations(chance: random.Random, seconds: float) -> list[PlannedSession]:
    found = []
    for pool in ("default", "other"):
        for agent, count in SESSIONS_PER_POOL:
            for _ in range(count):
                begin = chance.uniform(0, seconds)
                pauses = ((begin, begin + chance.uniform(1, 6)),) if chance.random() < 0.15 else ()
                found.append(PlannedSession(agent, pool, pauses))
    return found


def _plan_submits(
    chance: random.Random, seconds: float, conversations: tuple[PlannedSession, ...]
) -> list[PlannedSubmit]:
    at, found = 0.0, list[PlannedSubmit]()
    while at < seconds:
        session = chance.randrange(len(conversations))
        found.append(_plan_submit(chance, len(found), at, session, conversations[session].agent))
        at += chance.expovariate(RUNS_PER_SECOND)
    return found


def _plan_submit(chance: random.Random, number: int, at: float, session: int, agent: str) -> PlannedSubmit:
    """Generate a submit, enabling each optional feature with a small probability."""
    seconds = 3 * LEASE if chance.random() < 0.03 else chance.choice((0.05, 0.2, 0.4, 0.8, 0.8, 2, 4, 8, 10))
    text = '[["ask", "make deploy"]]' if agent == ASKING else f"{seconds * chance.uniform(0.8, 1.2):.3f}"
    if agent != ASKING and seconds > LEASE:
        text += f" grow={chance.choice((20, 100))}"
    fields: dict[str, Any] = {"class": chance.choice(("interactive", "interactive", "subagent", "background"))}
    may, ordered, parent, cancel_after = set[str](), True, None, None
    if agent == "ledger" and chance.random() < 0.25:  # A warm shell legitimately keeps its child processes.
        text += " grandchild"
    if chance.random() < 0.1:
        fields["delay_seconds"] = round(chance.uniform(0.3, 4), 2)
    if number and chance.random() < 0.1:
        parent = chance.randrange(number)
        may.add("cancelled")
    if chance.random() < 0.12:
        cancel_after = chance.choice((0.0, 0.005, 0.02, 0.5, 2.0)) * chance.uniform(0.2, 1.0)
        may.add("cancelled")
    if agent == "ledger" and chance.random() < 0.12:
        text += f" fail={chance.choice((1, 2, 9))}"
        retries = chance.choice((0, 2, 2))
        fields |= {"max_retries": retries, "retry": {"initial_seconds": 0.3, "jitter": 0}}
        if retries and chance.random() < 0.5:
            fields["order"], ordered = "skip_failed", False
        may.add("failed")
    if chance.random() < 0.06:
        fields["recovery"] = {"strategy": chance.choice(("fail", "requeue_running")), "max_attempts": 1}
        may.add("failed")
    if chance.random() < 0.05:
        fields["timeout_seconds"] = 0.6
        may.add("timed_out")
    if chance.random() < 0.07:
        fields["on_busy"] = chance.choice(("interrupt", "interrupt", "reject"))
        fields.pop("delay_seconds", None)  # These policies cannot be combined with a delay.
        ordered = ordered and fields["on_busy"] != "interrupt"
    return PlannedSubmit(number, round(at, 3), session, text, fields, parent, cancel_after, frozenset(may), ordered)
