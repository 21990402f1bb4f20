"""A row that cannot be decoded affects only requests for that row."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.group import Group, GroupKind
from oah.errors import Conflict
from oah.ports.store.protocol import NothingEligible, RunFilter
from tests.support.store_driver import accepted, started


@pytest.mark.parametrize("damage", ["""holds = '{"unknown": null}'""", """holds = '[1]'"""])
def test_unreadable_session_fails_only_its_own_requests(clerk, damage):
    clerk.session("bad")
    clerk.submit("bad")
    clerk.behind.query(f"UPDATE sessions SET {damage} WHERE id = 'bad'")
    refused, good = clerk.send(clerk.new("bad"), clerk.new("s1"))
    assert refused.code == "unreadable_row" and "'bad'" in refused.message
    assert "s1" in [each.session_id for each in clerk.store.queues.list_queued_sessions("e", after=None, limit=9)]
    assert started(clerk.try_start(clerk.claim("bad"), clerk.claim("s1"))[1]).run.id == accepted(good).run.id
    first = clerk.store.sessions.list_sessions(None, limit=1)
    second = clerk.store.sessions.list_sessions(None, cursor=first.next_cursor, limit=1)
    assert [session.id for session in first.items + second.items] == ["s1"]


def test_unreadable_run_stays_queued_until_it_is_repaired(clerk):
    clerk.session("s2")
    clerk.submit("s1", "bad", deadline_at=datetime(2000, 1, 1, tzinfo=UTC))
    clerk.submit("s2", "good")
    clerk.behind.query("UPDATE runs SET recovery_state = 'unknown' WHERE id = 'bad'")
    assert [run.id for run in clerk.store.runs.list_runs(RunFilter()).items] == ["good"]
    pending = clerk.store.queues.pending_enqueue("e", older_than=timedelta(0), limit=9)
    assert [each.run.id for each in pending] == ["good"]
    assert clerk.store.timeouts.expire_queued(limit=9) == []
    with pytest.raises(Conflict, match="'bad' cannot be decoded"):
        clerk.run("bad")
    clerk.behind.query("UPDATE runs SET deadline_at = NULL")
    bad, good = clerk.try_start(clerk.claim("s1"), clerk.claim("s2"))
    assert isinstance(bad, NothingEligible) and started(good).run.id == "good"
    clerk.behind.query("UPDATE runs SET recovery_state = NULL")
    assert clerk.start().run.attempt == 1


def test_timestamp_beyond_the_year_9999_is_read_as_the_latest_one(clerk):
    clerk.submit()
    clerk.behind.query("UPDATE runs SET deadline_at = ?", 2**62 if clerk.url.startswith("sqlite") else "infinity")
    [run] = clerk.store.runs.list_runs(RunFilter()).items
    assert run.deadline_at == clerk.start().run.deadline_at == datetime.max.replace(tzinfo=UTC)


def test_infinite_due_time_does_not_block_the_outbox(clerk):
    clerk.submit("s1", "bad")
    clerk.submit("s1", "good")
    clerk.behind.query(
        "UPDATE runs SET due_at = ? WHERE id = 'bad'", 2**62 if clerk.url.startswith("sqlite") else "infinity"
    )
    assert "good" in [each.run.id for each in clerk.store.queues.pending_enqueue("e", older_than=timedelta(0), limit=9)]


def test_pause_or_cap_of_an_unknown_kind_is_ignored(clerk):
    pauses, other = clerk.store.pauses, Group(GroupKind.PROFILE, "other")
    for group in (Group(GroupKind.PROFILE, "bad"), other):
        pauses.pause_group(group, by="test")
        pauses.set_cap(group, 1, by="test")
    for table in ("pauses", "caps"):
        clerk.behind.query(f"UPDATE {table} SET kind = 'unknown' WHERE subject = 'bad'")
    assert [each.group for each in (*pauses.list_pauses(), *pauses.list_caps())] == [other, other]
    assert clerk.submit().id == clerk.start().run.id


def test_owner_of_an_unreadable_run_is_still_listed(clerk):
    clerk.submit()
    clerk.start()
    clerk.behind.query("UPDATE runs SET class = 'unknown', stop_reason = 'unknown', cancel_requested_at = created_at")
    assert [(each.session_id, each.cancel_requested) for each in clerk.store.owners.list_owners()] == [("s1", True)]


def test_lookups_accept_more_ids_than_a_statement_has_parameters(clerk):
    clerk.submit()
    clerk.start()
    store, ids = clerk.store, ["s1", "w.1", *map(str, range(66_000))]
    assert len(store.owners.get_owners(ids)) == len(store.owners.list_owners_by_worker(ids)) == 1
    assert list(store.sessions.get_session_workspaces(ids)) == list(store.sessions.get_session_agents(ids)) == ["s1"]


def test_unknown_status_does_not_break_the_counts(clerk):
    clerk.submit("s1", "good")
    clerk.submit("s1", "bad")
    clerk.start()
    clerk.behind.query("UPDATE runs SET status = 'unknown' WHERE id = 'bad'")
    assert clerk.store.stats.get_counts(None, lease=timedelta(seconds=30)).runs["running"] == 1


def test_unknown_class_does_not_stop_other_sessions(clerk):
    clerk.session("s2")
    clerk.submit("s1", "bad")
    clerk.submit("s2", "good")
    clerk.behind.query("UPDATE runs SET class = 'unknown' WHERE id = 'bad'")
    assert "s2" in [each.session_id for each in clerk.store.queues.list_queued_sessions("e", after=None, limit=9)]
    bad, good = clerk.try_start(clerk.claim("s1"), clerk.claim("s2"))
    assert isinstance(bad, NothingEligible) and started(good).run.id == "good"
