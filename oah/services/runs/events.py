"""Read pages of events from SQL for streaming, and detect gaps left by retention."""

from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import Event
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.options import MOVED_FROM
from oah.ports.store.protocol import EventStore, RunStore, SessionStore

PAGE = 500


@dataclass(frozen=True, slots=True)
class StreamSource:
    """The session or run being streamed. All session events up to `seen` are committed."""

    session_id: SessionId
    run: Run | None
    seen: int


def load_source(
    session_store: SessionStore,
    run_store: RunStore,
    session_id: SessionId | None,
    run_id: RunId | None,
    workspace_id: WorkspaceId | None,
) -> StreamSource:
    """Load a stream's session and optional run. Raises `NotFound` or `Unavailable`.

    The run is read first, so a finished run's last event number is at most `seen`.
    """
    run = None if run_id is None else run_store.get_run(run_id, workspace_id)
    session: Session = session_store.get_session(session_id or (run.session_id if run else SessionId("")), workspace_id)
    return StreamSource(session.id, run, session.event_seq)


def read_page(store: EventStore, source: StreamSource, *, after: int) -> list[Event]:
    """Return up to `PAGE` events after the given number. A shorter page means there are no more yet."""
    return store.list_events(source.session_id, after=after, limit=PAGE, run_id=source.run.id if source.run else None)


def find_reset_position(store: EventStore, source: StreamSource, *, after: int) -> int | None:
    """Return the position to restart from if events after `after` are missing, otherwise None.

    Event numbers are consecutive, so a gap means that retention deleted events. A position past the last event means
    that the database was replaced or restored.
    """
    if after > source.seen:
        return 0
    if after == source.seen:
        return None
    first: Sequence[Event] = store.list_events(source.session_id, after=after, limit=1)
    oldest = first[0].number if first else source.seen + 1
    return oldest - 1 if oldest > after + 1 else None


def translate_position(store: EventStore, source: StreamSource, after: int | None) -> int | None:
    """Return the position at which a stream resumes. That of a moved run's earlier session means its new start."""
    if not after or source.run is None or MOVED_FROM not in source.run.options:
        return after
    found = store.list_events(source.session_id, after=after - 1, limit=1, run_id=source.run.id)
    return after if found and found[0].number == after else None


def is_exhausted(store: EventStore, source: StreamSource, *, after: int) -> bool:
    """Return whether the run has ended and has no more events to send."""
    if source.run is None or not source.run.status.terminal or after > source.seen:
        return False
    return not read_page(store, source, after=after)
