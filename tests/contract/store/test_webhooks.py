"""Test the webhook outbox: one delivery per webhook commits with its event, and attempts are logged."""

import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import OnBusy, Outcome, RunStatus
from oah.core.policy.webhooks.delivery import (
    TEST_EVENT,
    AbandonDelivery,
    Delivered,
    RetryDelivery,
    validate_subscription,
)
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind, DeadLetterState
from oah.ports.store.protocol import RecoveryAction, Settlement
from oah.ports.store.webhooks import DeliveryAttemptResult, DeliveryBatch, DeliveryState, NewWebhook, Webhook
from tests.support.harnesses.store_driver import StoreDriver, fence_of

SECOND = timedelta(seconds=1)
OTHER = WorkspaceId("ws_other")


def webhook(store_driver: StoreDriver, name: str = "wh_a", events: list[str] | None = None, **more: Any) -> Webhook:
    """Create a webhook, by default in the default workspace."""
    values = {"workspace_id": DEFAULT_WORKSPACE, "url": "https://example.org/x", "secret": "whsec_x", **more}
    return store_driver.store.webhooks.create_webhook(
        NewWebhook(id=name, events=validate_subscription(events), timeout=10 * SECOND, by="someone", **values)
    )


def list_deliveries(store_driver: StoreDriver, name: str = "wh_a") -> list[tuple[str, str | None]]:
    """Return the event type and run ID of each delivery, oldest first."""
    found = store_driver.store.deliveries.list_deliveries(name, None, limit=1_000).items
    return [(each.type, each.run_id) for each in sorted(found, key=lambda each: (each.session_id or "", each.number))]


def take(
    store_driver: StoreDriver, name: str = "wh_a", *, limit: int = 16, hold: timedelta = 30 * SECOND
) -> DeliveryBatch:
    return store_driver.store.deliveries.claim_deliveries(name, limit=limit, hold=hold)


def end(store_driver: StoreDriver, found: DeliveryBatch, verdict: Any, *, off_after: int = 100, **entry: Any) -> bool:
    tried = [DeliveryAttemptResult(claimed=each, verdict=verdict, entry=entry) for each in found.claimed]
    return store_driver.store.deliveries.record_results(found.webhook_id, tried, pause=60 * SECOND, off_after=off_after)


def due(store_driver: StoreDriver, delivery: str) -> None:
    """Make the delivery due now and clear webhook backoff."""
    store_driver.behind.query("UPDATE webhook_deliveries SET next_at = created_at WHERE id = ?", delivery)
    store_driver.behind.query("UPDATE webhooks SET not_before = NULL")


def end_run(store_driver: StoreDriver, run_id: str, status: RunStatus = RunStatus.COMPLETED) -> None:
    store_driver.submit(run_id=run_id)
    store_driver.settle(store_driver.start(), status)


def test_each_terminal_event_creates_one_delivery(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    for status in (RunStatus.COMPLETED, RunStatus.FAILED, RunStatus.TIMED_OUT, RunStatus.CANCELLED):
        end_run(store_driver, f"r-{status}", status)
    store_driver.submit(run_id="removed")
    store_driver.store.runs.cancel(RunId("removed"), None, by="someone")
    store_driver.submit(run_id="released")
    start = store_driver.start()
    store_driver.store.attempts.release([fence_of(start)])
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("released"), None, by="someone")
    store_driver.store.attempts.release([fence_of(start)])
    store_driver.submit(run_id="lost")
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    assert list_deliveries(store_driver) == [
        ("run.completed", "r-completed"),
        ("run.failed", "r-failed"),
        ("run.timed_out", "r-timed_out"),
        ("run.cancelled", "r-cancelled"),
        ("run.cancelled", "removed"),
        ("run.cancelled", "released"),
        ("run.quarantined", "lost"),
        ("dead_letter.added", "lost"),
        ("run.failed", "lost"),
    ]
    store_driver.audit()


def test_wildcards_include_nonterminal_events(store_driver: StoreDriver) -> None:
    webhook(store_driver, events=["run.*", "dead_letter.*"])
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.recover(store_driver.owner())
    start = store_driver.start()
    store_driver.submit(run_id="b", on_busy=OnBusy.ROLLBACK)
    store_driver.settle(start, RunStatus.CANCELLED)
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    store_driver.submit(run_id="c")
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    store_driver.store.requeues.requeue(RunId("c"), None, by="someone")
    assert list_deliveries(store_driver) == [
        ("run.recovered", "a"),
        ("run.voided", "a"),
        ("run.cancelled", "a"),
        ("run.failed", "b"),
        ("run.quarantined", "c"),
        ("dead_letter.added", "c"),
        ("run.failed", "c"),
        ("dead_letter.redriven", "c"),
    ]
    store_driver.audit()


def test_only_active_matching_webhooks_get_deliveries(store_driver: StoreDriver) -> None:
    webhook(store_driver, "wh_failed", ["run.failed"])
    webhook(store_driver, "wh_group", ["run.*"])
    webhook(store_driver, "wh_letters", ["dead_letter.*"])
    off = webhook(store_driver, "wh_off")
    store_driver.store.webhooks.update_webhook(off.id, None, {"active": False}, by="someone")
    store_driver.store.access.create_workspace(OTHER, "other", weight=1, max_active_runs=None, max_queued_runs=None)
    webhook(store_driver, "wh_other", workspace_id=OTHER)
    end_run(store_driver, "a")
    end_run(store_driver, "b", RunStatus.FAILED)
    webhook(store_driver, "wh_late")
    assert list_deliveries(store_driver, "wh_failed") == [("run.failed", "b")]
    assert list_deliveries(store_driver, "wh_group") == [("run.completed", "a"), ("run.failed", "b")]
    assert (
        list_deliveries(store_driver, "wh_letters")
        == list_deliveries(store_driver, "wh_off")
        == list_deliveries(store_driver, "wh_other")
        == list_deliveries(store_driver, "wh_late")
        == []
    )
    assert store_driver.store.deliveries.list_due_webhooks(limit=10) == ["wh_failed", "wh_group"]


def test_rolled_back_settle_creates_no_delivery(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    webhook(store_driver)
    store_driver.submit(run_id="a")
    start = store_driver.start()
    seen = []
    with store_driver.store._database.hot() as sql:  # type: ignore[attr-defined]
        statements = type(sql)

    enqueue = statements.enqueue_webhook_deliveries

    def power_cut(sql, events):
        enqueue(sql, events)
        fetch = sql._cursor.fetch if store_driver.url.startswith("postgres") else sql._cursor.execute
        seen.extend(fetch("SELECT type FROM webhook_deliveries"))
        raise RuntimeError("power cut")

    with monkeypatch.context() as patched, pytest.raises(RuntimeError):
        patched.setattr(statements, "enqueue_webhook_deliveries", power_cut)
        store_driver.settle(start)
    assert seen == [("run.completed",)], "it was written in the transaction of the event"
    assert list_deliveries(store_driver) == []
    assert store_driver.run("a").status is RunStatus.RUNNING
    store_driver.settle(start)
    assert list_deliveries(store_driver) == [("run.completed", "a")]


def test_delivery_creation_is_idempotent(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    with store_driver.store._database.hot() as sql:  # type: ignore[attr-defined]
        sql.enqueue_webhook_deliveries([("s1", number) for number in range(1, 4)] * 2)
        sql.enqueue_webhook_deliveries([])
    assert list_deliveries(store_driver) == [("run.completed", "a")]


def test_batch_settle_creates_delivery_per_session(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    names = [f"s{number:02d}" for number in range(20)]
    for name in names:
        store_driver.session(name)
        store_driver.submit(name, f"run-{name}")
    starts = [store_driver.start(name) for name in names]
    store_driver.store.attempts.settle([Settlement(fence_of(each), Outcome(RunStatus.COMPLETED)) for each in starts])
    assert list_deliveries(store_driver) == [("run.completed", f"run-{name}") for name in names]


def test_body_describes_event_and_is_stable_across_retries(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    store_driver.submit(run_id="a", metadata={"ticket": 7}, input="secret input")
    store_driver.settle(store_driver.start(), RunStatus.FAILED, output="secret output")
    store_driver.store.requeues.requeue(RunId("a"), None, by="someone")
    found = take(store_driver)
    [sending] = found.claimed
    body = json.loads(sending.body)
    assert (body["id"], body["type"], body["workspace_id"]) == (sending.id, "run.failed", DEFAULT_WORKSPACE)
    assert (body["session_id"], body["number"], body["session"]["agent"]) == ("s1", 3, "shell")
    run = body["run"]
    assert (run["id"], run["status"], run["attempt"], run["metadata"]) == ("a", "failed", 1, {"ticket": 7})
    assert run["error"] == {"code": "agent_failed", "message": "it broke"}
    assert run["started_at"] <= run["ended_at"] == body["created_at"] == body["timestamp"]
    assert "secret" not in sending.body
    end(store_driver, found, RetryDelivery(SECOND))
    store_driver.behind.query("DELETE FROM run_events")
    due(store_driver, sending.id)
    assert take(store_driver).claimed[0].body == sending.body, "every attempt sends the same payload"


def test_delivery_claim_is_exclusive_until_expiry(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    first = take(store_driver)
    assert [each.tries for each in first.claimed] == [1]
    again = take(store_driver)
    assert again.claimed == ()
    assert again.wait is not None
    assert 35 * SECOND < again.wait <= 40 * SECOND
    assert store_driver.store.deliveries.list_due_webhooks(limit=10) == []
    due(store_driver, first.claimed[0].id)
    assert store_driver.store.deliveries.list_due_webhooks(limit=10) == ["wh_a"]
    second = take(store_driver)
    assert [each.tries for each in second.claimed] == [2]
    end(store_driver, first, Delivered())
    assert store_driver.store.deliveries.get_delivery("wh_a", first.claimed[0].id, None).state is DeliveryState.PENDING
    end(store_driver, second, Delivered(), status=204)
    found = store_driver.store.deliveries.get_delivery("wh_a", first.claimed[0].id, None)
    assert found.state is DeliveryState.DELIVERED
    assert [(entry["try"], entry["outcome"]) for entry in found.log] == [(1, "interrupted"), (2, "delivered")]
    assert found.log[1]["status"] == 204
    assert take(store_driver).wait is None


def test_failed_round_backs_off_then_probes(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    for name in "abc":
        end_run(store_driver, name)
    found = take(store_driver)
    assert len(found.claimed) == 3
    end(store_driver, found, RetryDelivery(timedelta(0)), error="refused")
    paused = take(store_driver)
    assert paused.claimed == ()
    assert paused.wait is not None
    assert 55 * SECOND < paused.wait <= 60 * SECOND
    assert store_driver.store.deliveries.list_due_webhooks(limit=10) == []
    due(store_driver, found.claimed[0].id)
    probe = take(store_driver)
    assert len(probe.claimed) == 1
    assert probe.failures == 1
    end(store_driver, probe, Delivered())
    assert len(take(store_driver).claimed) == 2
    assert store_driver.store.webhooks.get_webhook("wh_a", None).failures == 0


def test_exhausted_delivery_is_dead_lettered_without_webhook(store_driver: StoreDriver) -> None:
    webhook(store_driver, events=["run.*", "dead_letter.*"])
    end_run(store_driver, "a")
    found = take(store_driver)
    end(store_driver, found, AbandonDelivery("exhausted"), error="refused")
    delivery = store_driver.store.deliveries.get_delivery("wh_a", found.claimed[0].id, None)
    assert delivery.state is DeliveryState.FAILED
    [letter] = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items
    assert "https://" not in f"{letter.reason} {letter.payload}", (
        "URLs may contain secrets, so dead letters show only the host"
    )
    assert (letter.subject, letter.session_id, letter.code) == (delivery.id, "s1", "webhook_exhausted")
    assert store_driver.store.dead_letters.get_dead_letter(letter.id, None).payload["body"] == found.claimed[0].body
    assert store_driver.events()[-1] == "dead_letter.added"
    assert list_deliveries(store_driver) == [("run.completed", "a")]
    store_driver.audit()

    again = store_driver.store.deliveries.redeliver("wh_a", delivery.id, None, by="someone")
    assert (again.state, again.tries) == (DeliveryState.PENDING, 0)
    assert store_driver.store.dead_letters.get_dead_letter(letter.id, None).state is DeadLetterState.REDRIVEN
    due(store_driver, delivery.id)
    end(store_driver, take(store_driver), AbandonDelivery("exhausted"))
    assert (
        len(
            store_driver.store.dead_letters.list_dead_letters(
                DeadLetterFilter(kind=DeadLetterKind.OUTBOX, state=DeadLetterState.DEAD)
            ).items
        )
        == 1
    )
    store_driver.audit()


def test_redrive_reuses_delivery_id_and_body(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    found = take(store_driver)
    end(store_driver, found, AbandonDelivery("exhausted"))
    [letter] = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items
    store_driver.store.webhooks.update_webhook("wh_a", None, {"active": False}, by="someone")
    [refused] = store_driver.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert refused.code == "webhook_inactive"
    assert store_driver.store.dead_letters.get_dead_letter(letter.id, None).state is DeadLetterState.DEAD
    store_driver.store.webhooks.update_webhook("wh_a", None, {"active": True}, by="someone")
    [done] = store_driver.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert done.code is None
    [again] = take(store_driver).claimed
    assert (again.id, again.body, again.tries) == (found.claimed[0].id, found.claimed[0].body, 1)
    [twice] = store_driver.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert twice.code == "already_redriven"
    store_driver.audit()


def test_a_redelivery_has_the_same_id_and_body(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    first = take(store_driver)
    end(store_driver, first, Delivered())
    store_driver.store.deliveries.redeliver("wh_a", first.claimed[0].id, None, by="someone")
    second = take(store_driver)
    assert [(each.id, each.body) for each in second.claimed] == [(each.id, each.body) for each in first.claimed]
    store_driver.store.deliveries.redeliver("wh_a", first.claimed[0].id, None, by="someone")
    end(store_driver, second, Delivered())
    assert store_driver.store.deliveries.get_delivery("wh_a", first.claimed[0].id, None).state is DeliveryState.PENDING


@pytest.mark.parametrize(
    ("verdict", "reason"), [(AbandonDelivery("gone", gone=True), "gone"), (RetryDelivery(SECOND), "failing")]
)
def test_gone_or_failing_webhook_is_deactivated(store_driver: StoreDriver, verdict: Any, reason: str) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    end_run(store_driver, "b")
    assert end(store_driver, take(store_driver, limit=1), verdict, off_after=2) == (reason == "gone")
    if reason == "failing":
        store_driver.behind.query("UPDATE webhooks SET not_before = NULL")
        assert end(store_driver, take(store_driver), verdict, off_after=2)
    found = store_driver.store.webhooks.get_webhook("wh_a", None)
    assert (found.active, found.off_reason) == (False, reason)
    rows = store_driver.behind.query("SELECT actor, subject FROM audit WHERE action = 'webhook.deactivated'")
    assert rows == [("webhooks", "wh_a")]
    end_run(store_driver, "c")
    assert len(list_deliveries(store_driver)) == 2
    assert take(store_driver).wait is None
    with pytest.raises(Conflict):
        store_driver.store.deliveries.redeliver(
            "wh_a", store_driver.store.deliveries.list_deliveries("wh_a", None).items[0].id, None, by="someone"
        )
    with pytest.raises(Conflict):
        store_driver.store.deliveries.add_test_delivery("wh_a", None, by="someone")
    on = store_driver.store.webhooks.update_webhook("wh_a", None, {"active": True}, by="someone")
    assert (on.active, on.failures, on.off_reason, on.not_before) == (True, 0, None, None)
    assert store_driver.store.deliveries.list_due_webhooks(limit=10) == ["wh_a"]


def test_failed_test_delivery_has_no_side_effects(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    first, second = (store_driver.store.deliveries.add_test_delivery("wh_a", None, by="someone") for _ in range(2))
    assert first.id != second.id
    assert (first.type, first.session_id) == (TEST_EVENT, None)
    found = take(store_driver)
    assert json.loads(found.claimed[0].body)["type"] == TEST_EVENT
    assert not end(store_driver, found, AbandonDelivery("test_failed"), off_after=1)
    assert store_driver.store.deliveries.get_delivery("wh_a", first.id, None).state is DeliveryState.FAILED
    assert store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items == ()
    assert store_driver.store.webhooks.get_webhook("wh_a", None).active


def test_webhooks_are_kept_listed_changed_and_deleted(store_driver: StoreDriver) -> None:
    made = webhook(store_driver, description="ours")
    assert (made.events, made.timeout, made.active, made.created_by) == (
        validate_subscription(None),
        10 * SECOND,
        True,
        "someone",
    )
    changed = store_driver.store.webhooks.update_webhook(
        "wh_a", None, {"url": "https://example.org/y", "events": ("run.*",), "timeout": SECOND, "secret": "s"}, by="x"
    )
    assert (changed.url, changed.events, changed.timeout) == ("https://example.org/y", ("run.*",), SECOND)
    with pytest.raises(InvalidRequest):
        store_driver.store.webhooks.update_webhook("wh_a", None, {"workspace_id": "x"}, by="x")
    for name in ("wh_b", "wh_c"):
        webhook(store_driver, name)
    page = store_driver.store.webhooks.list_webhooks(None, limit=2)
    rest = store_driver.store.webhooks.list_webhooks(DEFAULT_WORKSPACE, cursor=page.next_cursor, limit=2)
    assert [each.id for each in (*page.items, *rest.items)] == ["wh_c", "wh_b", "wh_a"]
    end_run(store_driver, "a")
    taken = take(store_driver)
    store_driver.store.webhooks.delete_webhook("wh_a", None, by="x")
    assert take(store_driver) == DeliveryBatch(webhook_id="wh_a")
    assert not end(store_driver, taken, Delivered())
    for query in (store_driver.store.webhooks.get_webhook, store_driver.store.deliveries.list_deliveries):
        with pytest.raises(NotFound):
            query("wh_a", None)
    assert store_driver.behind.query("SELECT count(*) FROM webhook_deliveries WHERE webhook_id = 'wh_a'") == [(0,)]
    actions = [
        row[0] for row in store_driver.behind.query("SELECT action FROM audit WHERE subject = 'wh_a' ORDER BY id")
    ]
    assert actions == ["webhook.created", "webhook.changed", "webhook.deleted"]
    with pytest.raises(NotFound):
        webhook(store_driver, "wh_d", workspace_id=WorkspaceId("nowhere"))


def test_webhooks_are_isolated_by_workspace(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    [delivery] = store_driver.store.deliveries.list_deliveries("wh_a", DEFAULT_WORKSPACE).items
    assert store_driver.store.webhooks.list_webhooks(OTHER).items == ()
    for call in (
        lambda: store_driver.store.webhooks.get_webhook("wh_a", OTHER),
        lambda: store_driver.store.webhooks.update_webhook("wh_a", OTHER, {"active": False}, by="x"),
        lambda: store_driver.store.webhooks.delete_webhook("wh_a", OTHER, by="x"),
        lambda: store_driver.store.deliveries.list_deliveries("wh_a", OTHER),
        lambda: store_driver.store.deliveries.get_delivery("wh_a", delivery.id, OTHER),
        lambda: store_driver.store.deliveries.redeliver("wh_a", delivery.id, OTHER, by="x"),
        lambda: store_driver.store.deliveries.add_test_delivery("wh_a", OTHER, by="x"),
        lambda: store_driver.store.deliveries.get_delivery("wh_b", delivery.id, None),
    ):
        with pytest.raises(NotFound):
            call()
    assert store_driver.store.webhooks.get_webhook("wh_a", None).active
    assert store_driver.store.sessions.get_session(SessionId("s1"), None).id == "s1"


def test_the_log_is_bounded(store_driver: StoreDriver) -> None:
    webhook(store_driver)
    end_run(store_driver, "a")
    for _ in range(40):
        found = take(store_driver)
        end(store_driver, found, RetryDelivery(timedelta(0)))
        due(store_driver, found.claimed[0].id)
    log = store_driver.store.deliveries.get_delivery("wh_a", found.claimed[0].id, None).log
    assert [entry["try"] for entry in log] == list(range(9, 41))


def test_concurrent_operations_do_not_deadlock(store_driver: StoreDriver) -> None:
    """Each delivery is also attempted by only one sender at a time."""
    names = [f"p{number}" for number in range(4)]
    for name in names:
        store_driver.session(name)
    for name in ("wh_a", "wh_b", "wh_gone"):
        webhook(store_driver, name)
    sent: Counter[tuple[str, int]] = Counter()
    ended = threading.Event()

    def work(name: str) -> None:
        for number in range(10):
            store_driver.submit(name, f"{name}.{number}")
            store_driver.settle(store_driver.start(name), RunStatus.FAILED if number % 2 else RunStatus.COMPLETED)

    def deliver(name: str) -> None:
        while True:
            last = ended.is_set()
            found = take(store_driver, name, limit=3)
            if not found.claimed:
                if last:
                    return
                ended.wait(0.02)
                continue
            sent.update((each.id, each.tries) for each in found.claimed)
            given_up = any(each.type == "run.failed" for each in found.claimed)
            store_driver.store.deliveries.record_results(
                name,
                [
                    DeliveryAttemptResult(claimed=each, verdict=AbandonDelivery("x") if given_up else Delivered())
                    for each in found.claimed
                ],
                pause=timedelta(0),
                off_after=1_000,
            )

    def change() -> None:
        for number in range(10):
            store_driver.store.webhooks.update_webhook("wh_b", None, {"description": str(number)}, by="someone")
            for delivery in store_driver.store.deliveries.list_deliveries(
                "wh_a", None, state=DeliveryState.FAILED, limit=2
            ).items:
                store_driver.store.deliveries.redeliver("wh_a", delivery.id, None, by="someone")
        store_driver.store.webhooks.delete_webhook("wh_gone", None, by="someone")

    with ThreadPoolExecutor(12) as threads:
        delivering = [threads.submit(deliver, name) for name in ("wh_a", "wh_a", "wh_b", "wh_b", "wh_gone")]
        working = [threads.submit(work, name) for name in names]
        changing = threads.submit(change)
        for each in (*working, changing):
            each.result(60)
        ended.set()
        for each in delivering:
            each.result(60)
    for name in ("wh_a", "wh_b"):
        found = store_driver.store.deliveries.list_deliveries(name, None, limit=1_000).items
        assert len(found) == 40
        assert not [each for each in found if each.state is DeliveryState.PENDING]
    assert {
        each.webhook_id for each in store_driver.store.deliveries.list_deliveries("wh_b", None, limit=1_000).items
    } == {"wh_b"}
    b = {each.id for each in store_driver.store.deliveries.list_deliveries("wh_b", None, limit=1_000).items}
    assert {sent[delivery, 1] for delivery in b} == {1}
    store_driver.audit()
