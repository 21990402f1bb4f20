"""A row that cannot be decoded affects only requests for that row."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.cli.doctor.servers import check_database_server
from oah.core.model.dispatch.group import Group, GroupKind
from oah.core.model.runs.run import Outcome, RunStatus
from oah.errors import Conflict, InvalidRequest
from oah.ports.store.protocol import NothingEligible, RunFilter, Settlement
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.telemetry import NullTelemetry
from oah.services.dispatch.settle import SettleRuns
from tests.support.harnesses.store_driver import StoreDriver, accepted, fence_of, started


@pytest.mark.parametrize("damage", ["""holds = '{"unknown": null}'""", """holds = '[1]'"""])
def test_unreadable_session_fails_only_its_own_requests(store_driver, damage):
    store_driver.session("bad")
    store_driver.submit("bad")
    store_driver.behind.query(f"UPDATE sessions SET {damage} WHERE id = 'bad'")
    refused, good = store_driver.send(store_driver.new("bad"), store_driver.new("s1"))
    assert refused.code == "unreadable_row" and "'bad'" in refused.message
    assert "s1" in [
        each.session_id for each in store_driver.store.queues.list_queued_sessions("e", after=None, limit=9)
    ]
    assert (
        started(store_driver.try_start(store_driver.claim("bad"), store_driver.claim("s1"))[1]).run.id
        == accepted(good).run.id
    )
    first = store_driver.store.sessions.list_sessions(None, limit=1)
    second = store_driver.store.sessions.list_sessions(None, cursor=first.next_cursor, limit=1)
    assert [session.id for session in first.items + second.items] == ["s1"]


def test_unreadable_run_stays_queued_until_it_is_repaired(store_driver):
    store_driver.session("s2")
    store_driver.submit("s1", "bad", deadline_at=datetime(2000, 1, 1, tzinfo=UTC))
    store_driver.submit("s2", "good")
    store_driver.behind.query("UPDATE runs SET recovery_state = 'unknown' WHERE id = 'bad'")
    assert [run.id for run in store_driver.store.runs.list_runs(RunFilter()).items] == ["good"]
    pending = store_driver.store.queues.pending_enqueue("e", older_than=timedelta(0), limit=9)
    assert [each.run.id for each in pending] == ["good"]
    assert store_driver.store.timeouts.expire_queued(limit=9) == []
    with pytest.raises(Conflict, match="'bad' cannot be decoded"):
        store_driver.run("bad")
    store_driver.behind.query("UPDATE runs SET deadline_at = NULL")
    bad, good = store_driver.try_start(store_driver.claim("s1"), store_driver.claim("s2"))
    assert isinstance(bad, NothingEligible) and started(good).run.id == "good"
    store_driver.behind.query("UPDATE runs SET recovery_state = NULL")
    assert store_driver.start().run.attempt == 1


def test_unreadable_sleeping_run_does_not_keep_others_asleep(store_driver):
    questions = store_driver.store.questions
    store_driver.session("s2")
    for session, run in (("s1", "bad"), ("s2", "good")):
        store_driver.submit(session, run)
        fence = fence_of(started(store_driver.try_start(store_driver.claim(session))[0]))
        [asked] = questions.record_questions([NewQuestion(fence, "key", "?", {}, timedelta(days=1))])
        questions.record_sleep(fence, asked.number, "")
    store_driver.behind.query("UPDATE runs SET recovery_state = 'unknown' WHERE id = 'bad'")
    assert [session for session, _, _ in questions.wake_runs(limit=9, everyone=True)] == ["s2"]


def test_timestamp_beyond_the_year_9999_is_read_as_the_latest_one(store_driver):
    store_driver.submit()
    store_driver.behind.query(
        "UPDATE runs SET deadline_at = ?", 2**62 if store_driver.url.startswith("sqlite") else "infinity"
    )
    [run] = store_driver.store.runs.list_runs(RunFilter()).items
    assert run.deadline_at == store_driver.start().run.deadline_at == datetime.max.replace(tzinfo=UTC)


def test_infinite_due_time_does_not_block_the_outbox(store_driver):
    store_driver.submit("s1", "bad")
    store_driver.submit("s1", "good")
    store_driver.behind.query(
        "UPDATE runs SET due_at = ? WHERE id = 'bad'", 2**62 if store_driver.url.startswith("sqlite") else "infinity"
    )
    assert "good" in [
        each.run.id for each in store_driver.store.queues.pending_enqueue("e", older_than=timedelta(0), limit=9)
    ]


def test_pause_or_cap_of_an_unknown_kind_is_ignored(store_driver):
    pauses, other = store_driver.store.pauses, Group(GroupKind.PROFILE, "other")
    for group in (Group(GroupKind.PROFILE, "bad"), other):
        pauses.pause_group(group, by="test")
        pauses.set_cap(group, 1, by="test")
    for table in ("pauses", "caps"):
        store_driver.behind.query(f"UPDATE {table} SET kind = 'unknown' WHERE subject = 'bad'")
    assert [each.group for each in (*pauses.list_pauses(), *pauses.list_caps())] == [other, other]
    assert store_driver.submit().id == store_driver.start().run.id


def test_owner_of_an_unreadable_run_is_still_listed(store_driver):
    store_driver.submit()
    store_driver.start()
    store_driver.behind.query(
        "UPDATE runs SET class = 'unknown', stop_reason = 'unknown', cancel_requested_at = created_at"
    )
    assert [(each.session_id, each.cancel_requested) for each in store_driver.store.owners.list_owners()] == [
        ("s1", True)
    ]


def test_lookups_accept_more_ids_than_a_statement_has_parameters(store_driver):
    store_driver.submit()
    store_driver.start()
    store, ids = store_driver.store, ["s1", "w.1", *map(str, range(66_000))]
    assert len(store.owners.get_owners(ids)) == len(store.owners.list_owners_by_worker(ids)) == 1
    assert list(store.sessions.get_session_workspaces(ids)) == list(store.sessions.get_session_agents(ids)) == ["s1"]


def test_unknown_status_does_not_break_the_counts(store_driver):
    store_driver.submit("s1", "good")
    store_driver.submit("s1", "bad")
    store_driver.start()
    store_driver.behind.query("UPDATE runs SET status = 'unknown' WHERE id = 'bad'")
    assert store_driver.store.stats.get_counts(None, lease=timedelta(seconds=30)).runs["running"] == 1


def test_unknown_class_does_not_stop_other_sessions(store_driver):
    store_driver.session("s2")
    store_driver.submit("s1", "bad")
    store_driver.submit("s2", "good")
    store_driver.behind.query("UPDATE runs SET class = 'unknown' WHERE id = 'bad'")
    assert "s2" in [
        each.session_id for each in store_driver.store.queues.list_queued_sessions("e", after=None, limit=9)
    ]
    bad, good = store_driver.try_start(store_driver.claim("s1"), store_driver.claim("s2"))
    assert isinstance(bad, NothingEligible) and started(good).run.id == "good"


def test_json_of_the_wrong_shape_hides_only_runs_that_cannot_execute(store_driver):
    for column in ("metadata", "recovery", "retry", "options"):
        store_driver.submit("s1", column)
        store_driver.behind.query(f"UPDATE runs SET {column} = '[1]' WHERE id = '{column}'")
    listed = store_driver.store.runs.list_runs(RunFilter()).items
    assert {run.id: (run.metadata, run.recovery) for run in listed} == {"metadata": ({}, None), "recovery": ({}, None)}
    assert [reply.result for reply in store_driver.store.cancellations.cancel_session("s1", by="me")] == ["removed"] * 4


def open_encoded(server, encoding):
    with server.connect("postgres") as connection:
        connection.execute(f"CREATE DATABASE {encoding} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
    return closing(open_store(server.url(encoding)))


def test_new_deployment_needs_utf8(postgres_server):
    with open_encoded(postgres_server, "sql_ascii") as store, pytest.raises(InvalidRequest, match="encoding SQL_ASCII"):
        store.migrate()


def test_outcome_that_the_database_rejects_fails_only_its_run(postgres_server, monkeypatch):
    monkeypatch.setattr("oah.adapters.sql.migrate._require_utf8", lambda _: None)  # As earlier releases did.
    with open_encoded(postgres_server, "latin1") as store:
        store.migrate()
        driver, fences = StoreDriver(store, postgres_server.url("latin1")), {}
        for name, text in (("bad", "✓"), ("good", "é")):
            driver.submit(driver.session(name), name)
            fences[text] = fence_of(driver.start(name))
        settle = SettleRuns(store, None, None, NullTelemetry())
        settle.commit([Settlement(fence, Outcome(RunStatus.COMPLETED, text)) for text, fence in fences.items()])
        assert (driver.run("bad").error.code, driver.run("good").result) == ("outcome_rejected", "é")
        assert "encoding" in [each.check for each in check_database_server(store.server_info())]
