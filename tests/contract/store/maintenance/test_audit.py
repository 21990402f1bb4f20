"""Test recording, filtering and paging of the audit log."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE, Scope
from oah.core.model.ids import KeyId, RunId, WorkerId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.errors import InvalidRequest
from oah.ports.store.access.audit import AuditFilter
from oah.ports.store.fleet.commands import CommandKind
from tests.support.harnesses.store_driver import StoreDriver


def test_operator_actions_are_audited(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store.access.create_key(
        KeyId("k1"),
        "d",
        name="n",
        workspace_id=DEFAULT_WORKSPACE,
        scopes=frozenset({Scope.RUN}),
        expires_at=None,
        by="a",
    )
    for _ in range(2):
        store.access.revoke_key(KeyId("k1"), by="a")
    store.commands.send_worker_command(WorkerId("w.1"), CommandKind.CORDON, by="b")
    store_driver.submit(run_id="r")
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    store.runs.annotate_run(RunId("r"), None, "the disk was full", by="b")
    store.requeues.requeue(RunId("r"), None, by="b", reason="fixed")
    store.jobs.create_job("job_1", "k", workspace_id=None, arguments={}, total=0, by="b")
    for _ in range(2):
        store.jobs.cancel_job("job_1", None, by="b")
    rows = store.audit_log.list_audit_entries(AuditFilter()).items
    assert [(row.actor, row.action, row.subject) for row in reversed(rows)] == [
        ("a", "key.created", "k1"),
        ("a", "key.revoked", "k1"),
        ("b", "worker.cordon", "w.1"),
        ("b", "run.noted", "r"),
        ("b", "run.requeued", "r"),
        ("b", "job.cancelled", "job_1"),
    ]
    assert rows[1].data["reason"] == "fixed" and rows[1].workspace_id == DEFAULT_WORKSPACE
    assert rows[3].workspace_id is None


def test_audit_rows_can_be_filtered_and_paged(store_driver: StoreDriver) -> None:
    store = store_driver.store
    store_driver.submit(run_id="r")
    for number in range(3):
        store.runs.annotate_run(RunId("r"), None, f"{number}", by=f"by{number}")
    store.commands.send_worker_command(WorkerId("w.1"), CommandKind.DRAIN, by="by1")

    def found(**where: object) -> list[str]:
        return [row.actor for row in store.audit_log.list_audit_entries(AuditFilter(**where)).items]  # type: ignore[arg-type]

    assert found() == ["by1", "by2", "by1", "by0"]
    assert found(actor="by1") == ["by1", "by1"]
    assert found(action="run.noted") == ["by2", "by1", "by0"] and found(action="run.") == ["by2", "by1", "by0"]
    assert found(action="run_") == [] and found(action="worker.drain") == ["by1"]
    assert found(subject="r") == ["by2", "by1", "by0"]
    assert found(workspace_id=DEFAULT_WORKSPACE) == ["by2", "by1", "by0"] and found(workspace_id=WorkspaceId("o")) == []
    now = datetime.now(UTC)
    assert len(found(since=now - timedelta(hours=1))) == 4 and found(since=now + timedelta(hours=1)) == []
    page = store.audit_log.list_audit_entries(AuditFilter(limit=3))
    assert page.next_cursor is not None
    assert [row.actor for row in store.audit_log.list_audit_entries(AuditFilter(cursor=page.next_cursor)).items] == [
        "by0"
    ]
    for cursor in ("x", "²", "9" * 30):
        with pytest.raises(InvalidRequest):
            store.audit_log.list_audit_entries(AuditFilter(cursor=cursor))
