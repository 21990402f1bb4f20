"""Decide which pools a local supervisor serves, and when it exits.

Each session that `oah exec` creates on a private server has a pool of its own. One *session worker* serves those pools
that are wanted at the moment, so a command never starts the waiting runs of another session. A run whose pool is no
longer served returns to its queue.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, auto

from oah.core.policy.sessions.exec_pools import is_exec_pool

IDLE = timedelta(minutes=5)
MAX_WARM_POOLS = 2
"""Pools that stay served without work. Each may have an idle agent, which takes a lot of memory."""
_DEFAULT_POOL = "default"


@dataclass(frozen=True, slots=True)
class WithCommand:
    """The lifetime of a script's private server, which ends with the last connected command."""


@dataclass(frozen=True, slots=True)
class WhileUsed:
    """The lifetime of a private server that outlasts its commands, until it has been unused for `idle`.

    With `serves_all`, it also runs the work that no command follows.
    """

    idle: timedelta = IDLE
    serves_all: bool = False


@dataclass(frozen=True, slots=True)
class Forever:
    """The lifetime of `oah up`. Its own workers serve the shared pools."""


type Lifetime = WithCommand | WhileUsed | Forever

OPEN = WhileUsed(idle=timedelta(hours=1), serves_all=True)
"""The lifetime after `oah console` or `oah run submit`. A server cannot see whether the console is still in use."""


class Ending(Enum):
    """Why a supervisor accepts no further commands. Those that are connected can still finish."""

    REPLACED = auto()
    """Another server takes over. The work that has begun here also ends here, with its caller's keys."""
    STOPPED = auto()
    """The runs that no command follows return to their queues."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """The state from which a supervisor decides. All sets hold names of pools.

    Attributes:
        commands: The number of connected commands.
        idle: The time since the supervisor was last in use.
        followed: The pools of the connected commands' sessions.
        detached: The pools of sessions that a command has left with unfinished runs.
        busy: The pools that have work.
        recorded: The busy pools that `oah exec` has created.
        staffed: The busy pools that have a worker.
        served: The pools of the previous decision.
        unused: The time since each pool was last needed. The pool of a killed command is absent.
    """

    commands: int = 0
    idle: timedelta = timedelta(0)
    ending: Ending | None = None
    followed: Set[str] = frozenset()
    detached: Set[str] = frozenset()
    busy: Set[str] = frozenset()
    recorded: Set[str] = frozenset()
    staffed: Set[str] = frozenset()
    served: Set[str] = frozenset()
    unused: Mapping[str, timedelta] = frozendict()


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve:
    """The decision to serve the `needed` pools, which have work, and to keep the `warm` ones for a later prompt."""

    needed: Set[str] = frozenset()
    warm: Set[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Exit:
    """The decision to stop the worker and the server."""


def serves_all(lifetime: Lifetime) -> bool:
    """Return whether runs start and continue without a command, as on any server."""
    return isinstance(lifetime, Forever) or (isinstance(lifetime, WhileUsed) and lifetime.serves_all)


def extend(lifetime: Lifetime, wanted: WhileUsed) -> Lifetime:
    """Return the lifetime after a command has asked the server to stay. No command can shorten it."""
    return lifetime if serves_all(lifetime) else wanted


def decide(lifetime: Lifetime, demand: Demand) -> Serve | Exit:
    """Return what the supervisor does next."""
    if isinstance(lifetime, Forever):
        if demand.ending is not None:
            return Exit()
        needed = set(filter(is_exec_pool, _list_needed(lifetime, demand)))
        return Serve(needed=needed, warm=_list_warm(lifetime, demand, needed))
    needed = _list_needed(lifetime, demand)
    stays = isinstance(lifetime, WhileUsed) and demand.ending is None and demand.idle <= lifetime.idle
    if not (demand.commands or needed or stays):
        return Exit()
    return Serve(needed=needed, warm=_list_warm(lifetime, demand, needed))


def _list_needed(lifetime: Lifetime, demand: Demand) -> set[str]:
    if demand.ending is Ending.STOPPED:
        return set(demand.followed)
    needed = {*demand.followed, *demand.detached}
    for pool in demand.busy if serves_all(lifetime) else ():
        may_serve = pool in demand.recorded or pool == _DEFAULT_POOL
        may_adopt = pool not in demand.staffed and demand.ending is None
        if may_serve and (pool in demand.served or may_adopt):
            needed.add(pool)
    return needed


def _list_warm(lifetime: Lifetime, demand: Demand, needed: Set[str]) -> set[str]:
    """Return the recently used pools to keep serving although they have no work.

    A shared pool is kept only if its other sessions may run here too.
    """
    if isinstance(lifetime, WithCommand) or demand.ending is not None:
        return set()
    recent = [
        pool
        for pool in sorted(demand.served - needed)
        if demand.unused.get(pool, timedelta.max) <= IDLE
        and (is_exec_pool(pool) or (pool == _DEFAULT_POOL and serves_all(lifetime)))
    ]
    return set(sorted(recent, key=demand.unused.__getitem__)[:MAX_WARM_POOLS])
