"""Decide whether an agent that has no new message keeps waiting for one."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.messaging.message import AgentMessage
from oah.core.model.sessions.delegation import ChildState
from oah.core.policy.monitoring.wait_reasons import WaitCode, WaitReason
from oah.errors import InvalidRequest

_MAX_WAIT_SECONDS = 86_400
_WORKER_GRACE = timedelta(minutes=1)
"""How long a child may lack a worker before its lead is told. A worker that restarts is back within this time."""


@dataclass(frozen=True, slots=True)
class News:
    """Messages and results for the agent."""

    messages: tuple[AgentMessage, ...]


@dataclass(frozen=True, slots=True)
class NothingToAwait:
    """No other agent is going to send anything."""


@dataclass(frozen=True, slots=True)
class Deadlock:
    """These children wait for a message, and no other child is working."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TimeIsUp:
    """The wait has reached the limit that its agent chose."""


type WaitEnd = News | NothingToAwait | Deadlock | TimeIsUp


def parse_limit(seconds: str) -> timedelta:
    """Parse the `seconds` argument of the `wait` tool as a timeout. Raises InvalidRequest."""
    if not (re.fullmatch(r"[0-9]{1,5}", seconds) and 1 <= int(seconds) <= _MAX_WAIT_SECONDS):
        raise InvalidRequest(f"'seconds' must be a whole number from 1 to {_MAX_WAIT_SECONDS}")
    return timedelta(seconds=int(seconds))


def is_held(reason: WaitReason, *, waited: timedelta) -> bool:
    """Return whether a child's queued run is blocked in a way that should be reported to the lead.

    A run that only waits for a free slot or a short delay is not blocked. `waited` is the run's age.
    """
    if reason.code is WaitCode.NO_WORKER:
        return waited >= _WORKER_GRACE and not reason.data.get("new_workers", {}).get("can_start")
    if reason.code is WaitCode.SESSION_HELD:
        return reason.data["until"] is None
    return reason.code in (WaitCode.CIRCUIT_OPEN, WaitCode.PAUSED, WaitCode.BUDGET_EXHAUSTED)


def end_leads_wait(children: Mapping[str, ChildState]) -> NothingToAwait | Deadlock | None:
    """Return why a lead stops waiting, or None while a child can make progress."""
    if not {ChildState.WORKING, ChildState.ASKING}.isdisjoint(children.values()):
        return None
    waiting = tuple(name for name, state in children.items() if state is ChildState.WAITING)
    return Deadlock(waiting) if waiting else NothingToAwait()
