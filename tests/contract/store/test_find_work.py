"""Test the query that keeps the leader's duties awake."""

from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import JSON, Boolean, Integer, LargeBinary, insert

from oah.adapters.sql.columns import Timestamp
from oah.adapters.sql.schema.runs import metadata

MINUTE = timedelta(minutes=1)
NOW = datetime.now(UTC)
TOMORROW = NOW + timedelta(days=1)
PLACEHOLDERS = {Timestamp: NOW, JSON: {}, Boolean: False, Integer: 1, LargeBinary: b""}
KINDS = {
    # The columns of a row that is no work, and of one that is.
    "mailboxes": ({"expires_at": TOMORROW}, {"expires_at": NOW}),
    "messages": ({"seq": 1, "settled_at": NOW}, {"seq": 1}),
    "messages, delayed": ({"settled_at": NOW}, {"due_at": TOMORROW}),
    "agent_messages": ({"state": "acked"}, {"state": "queued"}),
    "jobs": ({"state": "completed"}, {"state": "queued"}),
    "webhook_deliveries": ({"state": "delivered"}, {"state": "pending"}),
    "rollouts": ({"ended_at": NOW}, {}),
    "breakers": ({}, {"next_trial_at": TOMORROW}),
    "schedules": ({"next_at": TOMORROW}, {"next_at": NOW}),
    "schedules, paused": ({"next_at": NOW, "paused": True}, {"next_at": NOW}),
    "sessions": ({"state": "open"}, {"state": "open", "unsettled": 1}),
}
FOUND_AS = {"messages": "mailboxes", "webhook_deliveries": "jobs", "breakers": "runs", "sessions": "agent_messages"}


def add_row(store, table_name, text, values):
    """Insert a row whose other required columns have placeholders."""
    table = metadata.tables[table_name]
    required = [each for each in table.c if not each.nullable and each.server_default is None]
    row = {c.name: next((v for kind, v in PLACEHOLDERS.items() if isinstance(c.type, kind)), text) for c in required}
    with store._database.write() as connection:
        connection.execute(
            insert(table).values(row | {"workspace_id": "default"} if "workspace_id" in row else row).values(values)
        )


@pytest.mark.parametrize("kind", KINDS)
def test_only_unfinished_or_due_rows_are_work(store_driver, kind):
    store, table = store_driver.store, kind.partition(",")[0]
    finished, unfinished = KINDS[kind]
    add_row(store, table, "first", finished)
    assert not store.activity.find_work(within=MINUTE)
    add_row(store, table, "second", unfinished)
    assert store.activity.find_work(within=MINUTE) == {FOUND_AS.get(table, table)}


def test_run_is_work_until_it_ends(store_driver):
    find_work = store_driver.store.activity.find_work
    store_driver.submit()
    assert find_work(within=MINUTE) == {"runs"}
    started = store_driver.start()
    assert find_work(within=MINUTE) == {"runs"}
    store_driver.settle(started, keep=True)
    assert not find_work(within=MINUTE)
