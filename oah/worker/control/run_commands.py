"""Handle commands for individual runs and sessions: steer, input, kill, lend, files and close."""

from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.core.model.ids import ClaimToken, SessionId
from oah.ports.clock import Clock
from oah.ports.store.fleet.commands import CommandKind, WorkerCommand
from oah.ports.store.protocol import RunTransitionResult
from oah.ports.store.store import Store
from oah.runtime.threads import start_thread
from oah.worker.capacity.slots import Slots
from oah.worker.control.steering import SteeringHandler
from oah.worker.dispatch.warm_agent_evictor import WarmAgentEvictor
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseTable


class RunCommandHandler:
    """Dispatches run and session commands. Call `on_parked` for every agent that stays warm."""

    def __init__(
        self,
        table: LeaseTable,
        slots: Slots,
        evictor: WarmAgentEvictor,
        *,
        clock: Clock,
        profile: Callable[[str], ProfileRules],
        store: Store,
        waiting: Callable[[], list[Assignment]],
        lend: Callable[[WorkerCommand], None],
        on_events: Callable[[Sequence[tuple[SessionId, int]]], None],
    ) -> None:
        self._table = table
        self._slots = slots
        self._evictor = evictor
        self.steering = SteeringHandler(table, slots, on_events=on_events, clock=clock, profile=profile, store=store)
        self.waiting = waiting
        """Returns the runs that are waiting without a slot."""
        self.lend = lend
        """Called when a run starts waiting for its children."""
        self._closed: dict[SessionId, ClaimToken] = {}
        """The leases whose agent must be closed. An agent under a later lease started after that request."""

    def __call__(self, command: WorkerCommand) -> None:
        """Handle a command without waiting for the agent."""
        match command.kind:
            case CommandKind.KILL:
                self._request_kill(command)
            case CommandKind.LEND:
                self.lend(command)
            case CommandKind.FILES:
                self._serve_files(command)
            case CommandKind.CLOSE:
                self._close(SessionId(command.data["session_id"]))
            case _:
                self.steering.submit(command)

    def on_parked(self, session_id: SessionId, after: RunTransitionResult) -> None:
        """Close a warm agent if its session is closed and has no more eligible runs."""
        if session_id in self._closed and after.waiting is None:
            token = self._closed.pop(session_id, None)  # The session may be reopened.
            if token == self._table.find_token(session_id):
                self._evict(session_id)

    def _find_assignment(self, command: WorkerCommand) -> Assignment | None:
        target = (command.run_id, command.attempt)
        active = (*self._slots.working, *self.waiting())
        return next((each for each in active if (each.fence.run_id, each.fence.attempt) == target), None)

    def _serve_files(self, command: WorkerCommand) -> None:
        if (assignment := self._find_assignment(command)) and assignment.serve_files:
            start_thread(assignment.serve_files, args=(command,), name="files")

    def _request_kill(self, command: WorkerCommand) -> None:
        if assignment := self._find_assignment(command):
            self._table.request_kill(assignment.fence, timedelta(milliseconds=int(command.data["after_ms"])))

    def _close(self, session_id: SessionId) -> None:
        self._closed = {each: token for each, token in self._closed.copy().items() if self._table.has_session(each)}
        if (token := self._table.find_token(session_id)) is not None:
            self._closed[session_id] = token
            self._evict(session_id)

    def _evict(self, session_id: SessionId) -> None:
        """Evict the warm agent in the background. Does nothing if it is running or claimed for another run."""
        start_thread(self._evictor.evict, args=([session_id],), name="close")
