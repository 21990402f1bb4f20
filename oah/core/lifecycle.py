"""State transition tables for runs, workers, sessions, broker placement and messages.

Only `MESSAGE` is used at runtime. The other tables describe transitions that the store, broker and worker implement
separately.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Generic, TypeVar

from oah.core.model.message import MessageState
from oah.core.model.run import RunStatus
from oah.core.model.session import Placement, SessionState
from oah.core.model.worker import WorkerState
from oah.errors import Broken

S = TypeVar("S", bound=StrEnum)


@dataclass(frozen=True, slots=True)
class Transition(Generic[S]):
    """A transition from `source` to `target`, triggered by the operation `by`."""

    by: str
    source: S
    target: S


@dataclass(frozen=True, slots=True)
class StateMachine(Generic[S]):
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


def _build_transitions(edges: Mapping[str, Mapping[S, tuple[S, ...]]]) -> tuple[Transition[S], ...]:
    return tuple(
        Transition(by, source, target)
        for by, each in edges.items()
        for source, targets in each.items()
        for target in targets
    )


_R = RunStatus
_ACTIVE_ENDS = (_R.COMPLETED, _R.FAILED, _R.CANCELLED, _R.TIMED_OUT)

RUN: StateMachine[RunStatus] = StateMachine(
    "run",
    _R.QUEUED,
    _build_transitions(
        {
            "start": {_R.QUEUED: (_R.RUNNING,)},
            "wait": {_R.RUNNING: (_R.WAITING_TOOL,)},
            "resume": {_R.WAITING_TOOL: (_R.RUNNING,)},
            "settle": {_R.RUNNING: _ACTIVE_ENDS, _R.WAITING_TOOL: _ACTIVE_ENDS},
            "retry": {_R.RUNNING: (_R.QUEUED,), _R.WAITING_TOOL: (_R.QUEUED,)},
            "release": {_R.RUNNING: (_R.QUEUED,), _R.WAITING_TOOL: (_R.QUEUED,)},
            "recover": {
                _R.RUNNING: (_R.QUEUED, _R.FAILED, _R.CANCELLED),
                _R.WAITING_TOOL: (_R.QUEUED, _R.FAILED, _R.CANCELLED),
            },
            "cancel": {_R.QUEUED: (_R.CANCELLED,)},
            "expire": {_R.QUEUED: (_R.TIMED_OUT,)},
            "requeue": {
                _R.COMPLETED: (_R.QUEUED,),
                _R.FAILED: (_R.QUEUED,),
                _R.CANCELLED: (_R.QUEUED,),
                _R.TIMED_OUT: (_R.QUEUED,),
            },
        }
    ),
)
"""`requeue` is an operator action. The service layer decides which statuses it accepts."""

_W = WorkerState

WORKER: StateMachine[WorkerState] = StateMachine(
    "worker",
    _W.STARTING,
    _build_transitions(
        {
            "ready": {_W.STARTING: (_W.IDLE,)},
            "claim": {_W.IDLE: (_W.BUSY,)},
            "rest": {_W.BUSY: (_W.IDLE,)},
            "stop": {_W.STARTING: (_W.STOPPING,), _W.IDLE: (_W.STOPPING,), _W.BUSY: (_W.STOPPING,)},
        }
    ),
)

SESSION: StateMachine[SessionState] = StateMachine(
    "session",
    SessionState.OPEN,
    _build_transitions(
        {
            "close": {SessionState.OPEN: (SessionState.CLOSING, SessionState.CLOSED)},
            "last run ends": {SessionState.CLOSING: (SessionState.CLOSED,)},
        }
    ),
)

_P = Placement

PLACE: StateMachine[Placement] = StateMachine(
    "session place",
    _P.IDLE,
    _build_transitions(
        {
            "enqueue": {_P.IDLE: (_P.READY,)},
            "ensure": {_P.IDLE: (_P.READY,), _P.HELD: (_P.READY,)},
            "hold": {_P.IDLE: (_P.HELD,), _P.READY: (_P.HELD,)},
            "claim": {_P.READY: (_P.LEASED,), _P.PARKED: (_P.LEASED,)},
            "renew": {_P.LEASED: (_P.READY,), _P.PARKED: (_P.READY,)},
            "restore": {
                _P.IDLE: (_P.LEASED, _P.PARKED),
                _P.READY: (_P.LEASED, _P.PARKED),
                _P.HELD: (_P.LEASED, _P.PARKED),
                _P.LEASED: (_P.PARKED,),
                _P.PARKED: (_P.LEASED,),
            },
            "free": {
                _P.LEASED: (_P.READY, _P.PARKED, _P.IDLE, _P.HELD),
                _P.PARKED: (_P.READY, _P.IDLE, _P.HELD),
            },
            "release": {_P.LEASED: (_P.READY,)},
            "recover": {
                _P.IDLE: (_P.READY, _P.HELD),
                _P.LEASED: (_P.READY, _P.HELD, _P.IDLE),
                _P.PARKED: (_P.READY, _P.HELD, _P.IDLE),
            },
            "cancel": {_P.READY: (_P.IDLE,)},
        }
    ),
)
"""Transitions made by broker scripts, omitting self-transitions.

If a leased session has its `heard` flag set, `free` moves it to `ready` instead of `idle`.
"""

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
