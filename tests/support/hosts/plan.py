"""Generate the faults of a seed. They follow one another, so that each has a promised time for progress."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

LEASE = 12
LEADER_LEASE = 6
STORES = ("sql", "redis", "s3")
CONTROLLERS = ("controller-1", "controller-2")
WORKERS = ("worker-1", "worker-2", "worker-3")
PROCESSES = ("api", *CONTROLLERS, *WORKERS)
ROLES = ("api", "leader", "standby", "worker")


class Kind(StrEnum):
    CUT = "cut"
    CUT_REQUESTS = "cut_requests"
    CUT_REPLIES = "cut_replies"
    LOSS = "loss"
    NAT = "nat"
    MOVE = "move"
    """The store gets another address, which affects every role."""
    KILL = "kill"
    CASCADE = "cascade"
    """The leader loses SQL. Some seconds after the takeover, a busy worker loses both SQL and Redis."""


CUTS = (Kind.CUT, Kind.CUT_REQUESTS, Kind.CUT_REPLIES)
_WEIGHTS = {Kind.CUT: 4, Kind.KILL: 4, Kind.CASCADE: 2}


@dataclass(frozen=True)
class Fault:
    """A fault that lasts for `seconds`, and then until the healthy processes have made progress."""

    kind: Kind
    role: str
    store: str
    seconds: float

    def __str__(self) -> str:
        subject = {Kind.CASCADE: "", Kind.KILL: self.role, Kind.MOVE: self.store}.get(self.kind)
        return f"{self.kind} {f'{self.role} {self.store}' if subject is None else subject}".strip()


def plan_faults(seed: int, seconds: float) -> Iterator[Fault]:
    """Yield faults whose minimum durations add up to `seconds`. Seed 0 cuts each pair of role and store instead."""
    if seed == 0:
        yield from (Fault(Kind.CUT, role, store, LEASE) for role in ROLES for store in STORES)
        return
    chance = random.Random(seed)
    while seconds > 0:
        [kind] = chance.choices(list(Kind), weights=[_WEIGHTS.get(each, 2) for each in Kind])
        [role] = chance.choices(ROLES, weights=(1, 2, 1, 4))
        fault = Fault(kind, role, chance.choice(STORES), chance.uniform(0.2, 1.5) * LEASE)
        seconds -= fault.seconds
        yield fault
