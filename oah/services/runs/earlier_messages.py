"""Read the messages that an agent wrote before its final reply, or before its open question."""

from collections.abc import Iterator

from oah.core.model.runs.event import Event
from oah.core.model.runs.run import Run, RunStatus
from oah.core.policy.runs.earlier_messages import has_messages, list_earlier_messages, list_messages_before_question
from oah.ports.store.store import Store

_EVENT_PAGE = 500


def read_earlier_messages(store: Store, run: Run) -> tuple[str, ...]:
    """Return the messages that a run's result or its open question lacks, oldest first. Raises `Unavailable`."""
    if run.status is RunStatus.WAITING_TOOL:
        return list_messages_before_question(_list_events(store, run))
    if not (run.status.terminal and has_messages(run.report.source)):
        return ()
    return list_earlier_messages(_list_events(store, run), run.result or "")


def _list_events(store: Store, run: Run) -> Iterator[Event]:
    after = 0
    while page := store.events.list_events(run.session_id, after=after, limit=_EVENT_PAGE, run_id=run.id):
        yield from page
        after = page[-1].number
