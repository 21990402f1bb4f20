"""An erasure finds the audit entries of expired runs, which do not name their session."""

from datetime import timedelta

import pytest

from oah.core.policy.maintenance.retention import RetentionKind
from oah.ports.store.access.audit import AuditFilter


@pytest.mark.parametrize("key", [None, "ticket-7"])
def test_audit_details_go_even_if_retention_has_deleted_their_run(store, store_driver, key):
    def list_notes():
        return sorted(each.data.get("note", "") for each in store.audit_log.list_audit_entries(notes).items)

    notes = AuditFilter(action="run.noted")
    for session in ("s2", "s3"):
        store_driver.session(session)
    for session in ("s1", "s2"):
        store_driver.submit(session, f"r-{session}")
        store_driver.settle(store_driver.start(session))
        store.runs.annotate_run(f"r-{session}", None, f"about {session}")
    for session in ("s1", "s2", "s3"):
        store.sessions.close_session(session, None)
    store_driver.behind.query("UPDATE sessions SET caller_key = ? WHERE id <> 's2'", key)
    store.retention.prune(RetentionKind.EVENTS, timedelta(0), after=None, limit=10)
    assert store.retention.prune_runs(["r-s1", "r-s2"], timedelta(0)) == 2
    if key:  # Only a later session of the conversation is left.
        assert store.retention.prune(RetentionKind.SESSIONS, timedelta(0), after=None, limit=1).count == 1
    assert list_notes() == ["about s1", "about s2"]
    store.erasures.delete_session("s3" if key else "s1")
    assert list_notes() == ["", "about s2"]


@pytest.mark.parametrize("damage", ["null", "[1]", '"s2"'])
def test_damaged_list_of_forks_does_not_stop_an_erasure(store, store_driver, damage):
    plan = store.erasures.plan_erasure("default", [store_driver.session("s2")])
    store.erasures.begin_erasure("era_1", plan, by="test")
    store_driver.behind.query(f"UPDATE erasures SET kept_forks = '{damage}'")
    assert store.erasures.get_erasure("era_1", None).plan == plan
