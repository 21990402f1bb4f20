"""Track text sent to a session's active run, and fall back to a new run if it arrives too late.

The submit stores a command under the ID that the new run would have. The worker delivers the text at most once and
records the result.
"""

from dataclasses import replace
from datetime import timedelta

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import OnBusy, ReadyClass, Run
from oah.core.model.sessions.session import Session
from oah.errors import Conflict, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.fleet.commands import CommandStore, InputDelivery
from oah.ports.store.protocol import AcceptedRun, NewRun, SessionStore

WORKER_SILENT = "worker_silent"
"""Error code for a command that was withdrawn because no worker took it."""
DELIVERY_TIMEOUT = timedelta(seconds=10)
"""How long to wait for the delivery result. Exceeds the timeouts in `oah/worker/control/steering.py`."""


def notify_owner(store: SessionStore, broker: Broker, accepted: AcceptedRun) -> int:
    """Notify the run's worker, and return the event number after which to watch for the result."""
    owner = accepted.run.worker_id
    if owner is not None and not accepted.replayed:
        try:
            broker.notify_workers([owner], fail_fast=True)
        except Unavailable:
            pass  # the worker also polls on each heartbeat
    return store.get_session(accepted.run.session_id, None).event_seq


def get_delivery(store: CommandStore, request: RunId) -> InputDelivery | None:
    """Return the delivery result, or None if it is pending. Raises `NotFound` or `Unavailable`."""
    command = store.get_command_status(request)
    if command is None:
        raise NotFound(f"input request {request} not found")
    return command.answer


def finalize_delivery(store: CommandStore, request: RunId) -> InputDelivery:
    """Return the final result after the wait has timed out.

    If no worker took the command, withdraw it and raise `Unavailable`. The text is then never delivered.
    """
    command = store.get_command_status(request)
    if command is None:
        raise NotFound(f"input request {request} not found")
    if command.answer is not None:
        return command.answer
    if not command.taken and store.withdraw_command(command.command_id):
        raise Unavailable("the run's worker is not responding; the input was not delivered", code=WORKER_SILENT)
    return get_delivery(store, request) or InputDelivery.UNVERIFIED


def build_fallback_run(new: NewRun, request: RunId) -> NewRun:
    """Build a queued run, under the request's ID, for text that missed the active run."""
    return replace(new, id=request, on_busy=OnBusy.ENQUEUE, idempotency_key=None, request_hash=None)


def unsupported_error(session_id: SessionId) -> Conflict:
    """Build the error for an agent that does not support steering."""
    return Conflict(
        f"the agent of session {session_id} does not accept input during a turn",
        code="steer_unsupported",
        hint="use on_busy=enqueue or interrupt",
    )


def build_replayed_result(run: Run, session: Session) -> AcceptedRun:
    """Build the reply to a repeated request whose text was already submitted as the separate run `run`."""
    return AcceptedRun(run, session.lane, ReadyClass(run.run_class.value), None, 0, replayed=True)
