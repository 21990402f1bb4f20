"""Test that the shortcuts for large backlogs give the same answers."""

import pytest

from oah.adapters.sql.runs import listing, queued_counts
from oah.core.model.runs.run import RunStatus
from oah.ports.store.protocol import RunFilter, SubmitLimits


@pytest.mark.parametrize("workspace", [None, "default"])
def test_long_queue_is_listed_in_order_across_epochs(store_driver, monkeypatch, workspace):
    monkeypatch.setattr(listing, "MAX_SORTED_QUEUE", 0)
    store_driver.store.access.create_workspace("ws2", "two", weight=1, max_active_runs=None, max_queued_runs=None)
    runs = [store_driver.submit().id for _ in range(10)]
    other = store_driver.submit(store_driver.session("s2", workspace="ws2"), workspace_id="ws2").id
    store_driver.store.submissions.mark_enqueued(runs[::3], "a")
    store_driver.store.submissions.mark_enqueued(runs[1::3], "b")
    store_driver.settle(store_driver.start())
    store_driver.start()

    listed, cursor, statuses = [], None, (RunStatus.QUEUED, RunStatus.RUNNING)
    for _ in range(5):
        page = store_driver.store.runs.list_runs(
            RunFilter(workspace_id=workspace, status=statuses, limit=2, cursor=cursor)
        )
        listed, cursor = listed + [run.id for run in page.items], page.next_cursor
    assert (listed[::-1], cursor) == (runs[1:] + ([] if workspace else [other]), None)


def test_lowered_workspace_limit_applies_immediately(store_driver):
    store_driver.submit()
    store_driver.submit()
    first, second = store_driver.send(
        store_driver.new(), store_driver.new(), limits=SubmitLimits(queued_per_workspace=3)
    )
    assert (first.run.position, second.code) == (3, "quota_exceeded")


def test_count_is_reused_only_briefly_and_far_below_the_limit():
    now = 100.0
    recent = queued_counts.RecentQueuedCounts(lambda: now)
    recent.offer("far", 7, limit=100_000)
    recent.offer("near", 60_000, limit=100_000)
    assert (recent.get("far"), recent.get("near")) == (7, None)
    now += queued_counts.REUSE_SECONDS
    assert recent.get("far") is None
