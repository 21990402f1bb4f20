"""Test that a change of terminal writer records both a session event and an audit row."""

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import SessionId
from oah.ports.attach import WriterEvent
from oah.ports.store.access.audit import AuditFilter
from tests.support.harnesses.store_driver import StoreDriver


def test_writer_change_records_event_and_audit_row(store_driver: StoreDriver) -> None:
    run = store_driver.submit(run_id="r")
    store = store_driver.store
    about = {"workspace_id": DEFAULT_WORKSPACE, "run_id": run.id, "attempt": 1}
    first = store.terminal_audit.record_writer_event(run.session_id, WriterEvent.ATTACHED, by="a", **about)
    second = store.terminal_audit.record_writer_event(
        run.session_id, WriterEvent.TAKEN_OVER, by="b", before="a", **about
    )
    assert second == first + 1
    events = store.events.list_events(run.session_id, after=first - 1, limit=10)
    assert [(event.type, event.run_id, event.attempt, event.data) for event in events] == [
        ("terminal.attached", "r", 1, {"by": "a"}),
        ("terminal.taken_over", "r", 1, {"by": "b", "before": "a"}),
    ]
    latest, earlier = store.audit_log.list_audit_entries(AuditFilter(action="terminal.")).items
    assert (earlier.actor, earlier.action, earlier.subject) == ("a", "terminal.attached", run.session_id)
    assert (latest.actor, latest.data["before"], latest.workspace_id) == ("b", "a", DEFAULT_WORKSPACE)


def test_missing_session_records_nothing(store_driver: StoreDriver) -> None:
    store = store_driver.store
    note = WriterEvent.DETACHED
    assert not store.terminal_audit.record_writer_event(
        SessionId("none"), note, by="a", workspace_id=DEFAULT_WORKSPACE, run_id=None, attempt=0
    )
    assert not store.audit_log.list_audit_entries(AuditFilter(action="terminal.")).items
