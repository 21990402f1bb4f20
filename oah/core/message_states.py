"""The state machine of a message to an agent, which the store enforces."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.messaging.message import MessageState
from oah.errors import Broken


@dataclass(frozen=True, slots=True)
class Transition[S: StrEnum]:
    """A transition from `source` to `target`, triggered by the operation `by`."""

    by: str
    source: S
    target: S


@dataclass(frozen=True, slots=True)
class StateMachine[S: StrEnum]:
    """A state machine's initial state and allowed transitions."""

    name: str
    first: S
    steps: tuple[Transition[S], ...]

    def allows(self, source: S, target: S, *, by: str | None = None) -> bool:
        """Return whether the transition is allowed, optionally for one operation only."""
        return any(s.source == source and s.target == target and by in (None, s.by) for s in self.steps)

    def targets(self, source: S, *, by: str | None = None) -> frozenset[S]:
        """Return the states reachable from `source` in one transition."""
        return frozenset(s.target for s in self.steps if s.source == source and by in (None, s.by))

    def require(self, source: S, target: S) -> None:
        """Raise `Broken` if the transition is not allowed."""
        if not self.allows(source, target):
            raise Broken(f"{self.name} cannot go from {source} to {target}")

    def mermaid(self) -> str:
        """Render the state machine as a Mermaid diagram."""
        edges: dict[tuple[S, S], list[str]] = {}
        for step in self.steps:
            edges.setdefault((step.source, step.target), []).append(step.by)
        lines = ["stateDiagram-v2", f"    [*] --> {self.first}"]
        lines += [f"    {source} --> {target}: {', '.join(by)}" for (source, target), by in edges.items()]
        final = [s for s in type(self.first) if not self.targets(s)]
        return "\n".join([*lines, *(f"    {state} --> [*]" for state in final)])


def _build_transitions[S: StrEnum](edges: Mapping[str, Mapping[S, tuple[S, ...]]]) -> tuple[Transition[S], ...]:
    return tuple(
        Transition(by, source, target)
        for by, each in edges.items()
        for source, targets in each.items()
        for target in targets
    )


_M = MessageState

MESSAGE: StateMachine[MessageState] = StateMachine(
    "message",
    _M.QUEUED,
    _build_transitions(
        {
            "inject": {_M.QUEUED: (_M.DELIVERED,)},
            "turn over": {_M.QUEUED: (_M.ACKED,), _M.DELIVERED: (_M.ACKED,)},
            "agent acks": {_M.DELIVERED: (_M.ACKED,)},
            "run lost": {_M.DELIVERED: (_M.QUEUED,)},
            "time to live": {_M.QUEUED: (_M.EXPIRED,)},
            "give up": {_M.QUEUED: (_M.DEAD,), _M.DELIVERED: (_M.DEAD,)},
            "redrive": {_M.EXPIRED: (_M.QUEUED,), _M.DEAD: (_M.QUEUED,)},
        }
    ),
)
"""Applies to messages for agents.

If a program does not show accepted input, `turn over` coincides with the injection.
"""
