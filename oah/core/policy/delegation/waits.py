"""Decide whether an agent that has no new message keeps waiting for one."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from oah.core.model.messaging.message import AgentMessage
from oah.core.model.sessions.delegation import ChildState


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


WaitEnd = News | NothingToAwait | Deadlock


def end_leads_wait(children: Mapping[str, ChildState]) -> NothingToAwait | Deadlock | None:
    """Return why a lead stops waiting, or None while a child can make progress."""
    if not {ChildState.WORKING, ChildState.ASKING}.isdisjoint(children.values()):
        return None
    waiting = tuple(name for name, state in children.items() if state is ChildState.WAITING)
    return Deadlock(waiting) if waiting else NothingToAwait()
