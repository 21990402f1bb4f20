"""Locate a session's terminal using the address and token in its worker's heartbeat."""

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.errors import Conflict, NotFound
from oah.ports.attach import TerminalLocation
from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import OwnerStore, RunStore


def locate_terminal(store: OwnerStore, broker: Broker, session_id: SessionId) -> TerminalLocation | None:
    """Return the owning worker's endpoint, or None if there is no owner or it has reported no endpoint.

    Raises `Unavailable` if SQL or Redis cannot be reached.
    """
    owners = store.get_owners([session_id])
    if not owners:
        return None
    for report in broker.find_workers(owners[0].worker_id):
        if report.address is not None and report.token is not None:
            return TerminalLocation(
                worker_id=report.id, address=report.address, token=report.token, session_id=session_id
            )
    return None


def get_attachable_run(store: RunStore, run_id: RunId, workspace_id: WorkspaceId | None) -> Run:
    """Return a run that has a terminal or will get one.

    Raises:
        NotFound: If the run does not exist.
        Conflict: With code `run_not_active` if the run has ended.
        Unavailable: If SQL cannot be reached.
    """
    run = store.get_run(run_id, workspace_id)
    if run.status.terminal:
        raise Conflict(
            f"the run is {run.status} and no longer has a terminal",
            code="run_not_active",
            hint=f"read its output with GET /v1/runs/{run.id}/transcript",
        )
    return run


def no_terminal_error(subject: str) -> NotFound:
    """Build the error for a run or session that currently has no terminal."""
    return NotFound(
        f"{subject} has no terminal at the moment",
        code="no_terminal",
        hint="a terminal exists only while the agent is running; earlier output is in the run's transcript",
    )


def asleep_error(run: Run) -> NotFound:
    """Build the `no_terminal` error for a request to see the screen of a sleeping run.

    A *sleeping* run waits for a person's answer without an agent process, so it has no live terminal.
    """
    return NotFound(
        f"run {run.id} has no terminal because it is asleep until its question is answered",
        code="no_terminal",
        hint=f"see the question with `oah run input {run.id}`",
    )
