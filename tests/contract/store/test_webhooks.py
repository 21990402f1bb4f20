"""Test the webhook outbox: one delivery per webhook commits with its event, and attempts are logged."""

from __future__ import annotations

import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.run import OnBusy, Outcome, RunStatus
from oah.core.model.workspace import DEFAULT_WORKSPACE
from oah.core.policy.webhooks import TEST_EVENT, AbandonDelivery, Delivered, RetryDelivery, validate_subscription
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.dead_letters import DeadLetterFilter, DeadLetterKind, DeadLetterState
from oah.ports.store.protocol import RecoveryAction, Settlement
from oah.ports.store.webhooks import DeliveryAttemptResult, DeliveryBatch, DeliveryState, NewWebhook, Webhook
from tests.support.store_driver import StoreDriver, fence_of

SECOND = timedelta(seconds=1)
OTHER = WorkspaceId("ws_other")


def webhook(clerk: StoreDriver, name: str = "wh_a", events: list[str] | None = None, **more: Any) -> Webhook:
    """Create a webhook, by default in the default workspace."""
    values = {"workspace_id": DEFAULT_WORKSPACE, "url": "https://example.org/x", "secret": "whsec_x", **more}
    return clerk.store.webhooks.create_webhook(
        NewWebhook(id=name, events=validate_subscription(events), timeout=10 * SECOND, by="someone", **values)
    )


def list_deliveries(clerk: StoreDriver, name: str = "wh_a") -> list[tuple[str, str | None]]:
    """Return the event type and run ID of each delivery, oldest first."""
    found = clerk.store.deliveries.list_deliveries(name, None, limit=1_000).items
    return [(each.type, each.run_id) for each in sorted(found, key=lambda each: (each.session_id or "", each.number))]


def take(clerk: StoreDriver, name: str = "wh_a", *, limit: int = 16, hold: timedelta = 30 * SECOND) -> DeliveryBatch:
    return clerk.store.deliveries.claim_deliveries(name, limit=limit, hold=hold)


def end(clerk: StoreDriver, found: DeliveryBatch, verdict: Any, *, off_after: int = 100, **entry: Any) -> bool:
    tried = [DeliveryAttemptResult(sending=each, verdict=verdict, entry=entry) for each in found.sendings]
    return clerk.store.deliveries.settle_deliveries(found.webhook_id, tried, pause=60 * SECOND, off_after=off_after)


def due(clerk: StoreDriver, delivery: str) -> None:
    """Make the delivery due now and clear webhook backoff."""
    clerk.behind.query("UPDATE webhook_deliveries SET next_at = created_at WHERE id = ?", delivery)
    clerk.behind.query("UPDATE webhooks SET not_before = NULL")


def end_run(clerk: StoreDriver, run_id: str, status: RunStatus = RunStatus.COMPLETED) -> None:
    clerk.submit(run_id=run_id)
    clerk.settle(clerk.start(), status)


def test_each_terminal_event_creates_one_delivery(clerk: StoreDriver) -> None:
    webhook(clerk)
    for status in (RunStatus.COMPLETED, RunStatus.FAILED, RunStatus.TIMED_OUT, RunStatus.CANCELLED):
        end_run(clerk, f"r-{status}", status)
    clerk.submit(run_id="removed")
    clerk.store.runs.cancel(RunId("removed"), None, by="someone")
    clerk.submit(run_id="released")
    start = clerk.start()
    clerk.store.attempts.release([fence_of(start)])
    start = clerk.start()
    clerk.store.runs.cancel(RunId("released"), None, by="someone")
    clerk.store.attempts.release([fence_of(start)])
    clerk.submit(run_id="lost")
    clerk.start()
    clerk.recover(clerk.owner(), RecoveryAction.QUARANTINE)
    assert list_deliveries(clerk) == [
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
    clerk.audit()


def test_wildcards_include_nonterminal_events(clerk: StoreDriver) -> None:
    webhook(clerk, events=["run.*", "dead_letter.*"])
    clerk.submit(run_id="a")
    clerk.start()
    clerk.recover(clerk.owner())
    start = clerk.start()
    clerk.submit(run_id="b", on_busy=OnBusy.ROLLBACK)
    clerk.settle(start, RunStatus.CANCELLED)
    clerk.settle(clerk.start(), RunStatus.FAILED)
    clerk.submit(run_id="c")
    clerk.start()
    clerk.recover(clerk.owner(), RecoveryAction.QUARANTINE)
    clerk.store.requeues.requeue(RunId("c"), None, by="someone")
    assert list_deliveries(clerk) == [
        ("run.recovered", "a"),
        ("run.voided", "a"),
        ("run.cancelled", "a"),
        ("run.failed", "b"),
        ("run.quarantined", "c"),
        ("dead_letter.added", "c"),
        ("run.failed", "c"),
        ("dead_letter.redriven", "c"),
    ]
    clerk.audit()


def test_only_active_matching_webhooks_get_deliveries(clerk: StoreDriver) -> None:
    webhook(clerk, "wh_failed", ["run.failed"])
    webhook(clerk, "wh_group", ["run.*"])
    webhook(clerk, "wh_letters", ["dead_letter.*"])
    off = webhook(clerk, "wh_off")
    clerk.store.webhooks.update_webhook(off.id, None, {"active": False}, by="someone")
    clerk.store.access.create_workspace(OTHER, "other", weight=1, max_active_runs=None, max_queued_runs=None)
    webhook(clerk, "wh_other", workspace_id=OTHER)
    end_run(clerk, "a")
    end_run(clerk, "b", RunStatus.FAILED)
    webhook(clerk, "wh_late")
    assert list_deliveries(clerk, "wh_failed") == [("run.failed", "b")]
    assert list_deliveries(clerk, "wh_group") == [("run.completed", "a"), ("run.failed", "b")], (
        "and nothing that is not over"
    )
    assert (
        list_deliveries(clerk, "wh_letters")
        == list_deliveries(clerk, "wh_off")
        == list_deliveries(clerk, "wh_other")
        == list_deliveries(clerk, "wh_late")
        == []
    )
    assert clerk.store.deliveries.list_due_webhooks(limit=10) == ["wh_failed", "wh_group"]


def test_rolled_back_settle_creates_no_delivery(clerk: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    webhook(clerk)
    clerk.submit(run_id="a")
    start = clerk.start()
    seen = []
    with clerk.store._database.hot() as sql:  # type: ignore[attr-defined]
        statements = type(sql)

    enqueue = statements.enqueue_webhook_deliveries

    def power_cut(sql, events):
        enqueue(sql, events)
        fetch = sql._cursor.fetch if clerk.url.startswith("postgres") else sql._cursor.execute
        seen.extend(fetch("SELECT type FROM webhook_deliveries"))
        raise RuntimeError("power cut")

    with monkeypatch.context() as patched, pytest.raises(RuntimeError):
        patched.setattr(statements, "enqueue_webhook_deliveries", power_cut)
        clerk.settle(start)
    assert seen == [("run.completed",)], "it was written in the transaction of the event"
    assert list_deliveries(clerk) == []
    assert clerk.run("a").status is RunStatus.RUNNING
    clerk.settle(start)
    assert list_deliveries(clerk) == [("run.completed", "a")]


def test_delivery_creation_is_idempotent(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    with clerk.store._database.hot() as sql:  # type: ignore[attr-defined]
        sql.enqueue_webhook_deliveries([("s1", number) for number in range(1, 4)] * 2)
        sql.enqueue_webhook_deliveries([])
    assert list_deliveries(clerk) == [("run.completed", "a")]


def test_batch_settle_creates_delivery_per_session(clerk: StoreDriver) -> None:
    webhook(clerk)
    names = [f"s{number:02d}" for number in range(20)]
    for name in names:
        clerk.session(name)
        clerk.submit(name, f"run-{name}")
    starts = [clerk.start(name) for name in names]
    clerk.store.attempts.settle([Settlement(fence_of(each), Outcome(RunStatus.COMPLETED)) for each in starts])
    assert list_deliveries(clerk) == [("run.completed", f"run-{name}") for name in names]


def test_body_describes_event_and_is_stable_across_retries(clerk: StoreDriver) -> None:
    webhook(clerk)
    clerk.submit(run_id="a", metadata={"ticket": 7}, input="secret input")
    clerk.settle(clerk.start(), RunStatus.FAILED, output="secret output")
    clerk.store.requeues.requeue(RunId("a"), None, by="someone")
    found = take(clerk)
    [sending] = found.sendings
    body = json.loads(sending.body)
    assert (body["id"], body["type"], body["workspace_id"]) == (sending.id, "run.failed", DEFAULT_WORKSPACE)
    assert (body["session_id"], body["number"], body["session"]["agent"]) == ("s1", 3, "shell")
    run = body["run"]
    assert (run["id"], run["status"], run["attempt"], run["metadata"]) == ("a", "failed", 1, {"ticket": 7})
    assert run["error"] == {"code": "agent_failed", "message": "it broke"}
    assert run["started_at"] <= run["ended_at"] == body["created_at"] == body["timestamp"]
    assert "secret" not in sending.body
    end(clerk, found, RetryDelivery(SECOND))
    clerk.behind.query("DELETE FROM run_events")
    due(clerk, sending.id)
    assert take(clerk).sendings[0].body == sending.body, "a receiver hears the same each time"


def test_delivery_claim_is_exclusive_until_expiry(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    first = take(clerk)
    assert [each.tries for each in first.sendings] == [1]
    again = take(clerk)
    assert again.sendings == ()
    assert again.wait is not None
    assert 35 * SECOND < again.wait <= 40 * SECOND, "its time-out and the hold"
    assert clerk.store.deliveries.list_due_webhooks(limit=10) == []
    due(clerk, first.sendings[0].id)
    assert clerk.store.deliveries.list_due_webhooks(limit=10) == ["wh_a"]
    second = take(clerk)
    assert [each.tries for each in second.sendings] == [2]
    end(clerk, first, Delivered())
    assert clerk.store.deliveries.get_delivery("wh_a", first.sendings[0].id, None).state is DeliveryState.PENDING, (
        "no word of the past"
    )
    end(clerk, second, Delivered(), status=204)
    found = clerk.store.deliveries.get_delivery("wh_a", first.sendings[0].id, None)
    assert found.state is DeliveryState.DELIVERED
    assert [(entry["try"], entry["outcome"]) for entry in found.log] == [(1, "interrupted"), (2, "delivered")]
    assert found.log[1]["status"] == 204
    assert take(clerk).wait is None


def test_failed_round_backs_off_then_probes(clerk: StoreDriver) -> None:
    webhook(clerk)
    for name in "abc":
        end_run(clerk, name)
    found = take(clerk)
    assert len(found.sendings) == 3
    end(clerk, found, RetryDelivery(timedelta(0)), error="refused")
    paused = take(clerk)
    assert paused.sendings == ()
    assert paused.wait is not None
    assert 55 * SECOND < paused.wait <= 60 * SECOND
    assert clerk.store.deliveries.list_due_webhooks(limit=10) == []
    due(clerk, found.sendings[0].id)
    probe = take(clerk)
    assert len(probe.sendings) == 1
    assert probe.failures == 1
    end(clerk, probe, Delivered())
    assert len(take(clerk).sendings) == 2, "it is back: all that wait"
    assert clerk.store.webhooks.get_webhook("wh_a", None).failures == 0


def test_exhausted_delivery_is_dead_lettered_without_webhook(clerk: StoreDriver) -> None:
    webhook(clerk, events=["run.*", "dead_letter.*"])
    end_run(clerk, "a")
    found = take(clerk)
    end(clerk, found, AbandonDelivery("exhausted"), error="refused")
    delivery = clerk.store.deliveries.get_delivery("wh_a", found.sendings[0].id, None)
    assert delivery.state is DeliveryState.FAILED
    [letter] = clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items
    assert "https://" not in f"{letter.reason} {letter.payload}", (
        "addresses carry secrets; who reads letters sees the host"
    )
    assert (letter.subject, letter.session_id, letter.code) == (delivery.id, "s1", "webhook_exhausted")
    assert clerk.store.dead_letters.get_dead_letter(letter.id, None).payload["body"] == found.sendings[0].body
    assert clerk.events()[-1] == "dead_letter.added"
    assert list_deliveries(clerk) == [("run.completed", "a")], "or it would go on for ever"
    clerk.audit()

    again = clerk.store.deliveries.redeliver("wh_a", delivery.id, None, by="someone")
    assert (again.state, again.tries) == (DeliveryState.PENDING, 0)
    assert clerk.store.dead_letters.get_dead_letter(letter.id, None).state is DeadLetterState.REDRIVEN
    due(clerk, delivery.id)
    end(clerk, take(clerk), AbandonDelivery("exhausted"))
    assert (
        len(
            clerk.store.dead_letters.list_dead_letters(
                DeadLetterFilter(kind=DeadLetterKind.OUTBOX, state=DeadLetterState.DEAD)
            ).items
        )
        == 1
    )
    clerk.audit()


def test_redrive_reuses_delivery_id_and_body(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    found = take(clerk)
    end(clerk, found, AbandonDelivery("exhausted"))
    [letter] = clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items
    clerk.store.webhooks.update_webhook("wh_a", None, {"active": False}, by="someone")
    [refused] = clerk.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert refused.code == "webhook_inactive"
    assert clerk.store.dead_letters.get_dead_letter(letter.id, None).state is DeadLetterState.DEAD
    clerk.store.webhooks.update_webhook("wh_a", None, {"active": True}, by="someone")
    [done] = clerk.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert done.code is None
    [again] = take(clerk).sendings
    assert (again.id, again.body, again.tries) == (found.sendings[0].id, found.sendings[0].body, 1)
    [twice] = clerk.store.dead_letters.redrive_chunk([letter.id], None, by="someone")
    assert twice.code == "already_redriven"
    clerk.audit()


def test_a_redelivery_has_the_same_id_and_body(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    first = take(clerk)
    end(clerk, first, Delivered())
    clerk.store.deliveries.redeliver("wh_a", first.sendings[0].id, None, by="someone")
    second = take(clerk)
    assert [(each.id, each.body) for each in second.sendings] == [(each.id, each.body) for each in first.sendings]
    clerk.store.deliveries.redeliver("wh_a", first.sendings[0].id, None, by="someone")
    end(clerk, second, Delivered())
    assert clerk.store.deliveries.get_delivery("wh_a", first.sendings[0].id, None).state is DeliveryState.PENDING, (
        "asked for meanwhile"
    )


@pytest.mark.parametrize(
    ("verdict", "reason"), [(AbandonDelivery("gone", gone=True), "gone"), (RetryDelivery(SECOND), "failing")]
)
def test_gone_or_failing_webhook_is_deactivated(clerk: StoreDriver, verdict: Any, reason: str) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    end_run(clerk, "b")
    assert end(clerk, take(clerk, limit=1), verdict, off_after=2) == (reason == "gone")
    if reason == "failing":
        clerk.behind.query("UPDATE webhooks SET not_before = NULL")
        assert end(clerk, take(clerk), verdict, off_after=2)
    found = clerk.store.webhooks.get_webhook("wh_a", None)
    assert (found.active, found.off_reason) == (False, reason)
    rows = clerk.behind.query("SELECT actor, subject FROM audit WHERE action = 'webhook.deactivated'")
    assert rows == [("webhooks", "wh_a")]
    end_run(clerk, "c")
    assert len(list_deliveries(clerk)) == 2, "nothing new is told"
    assert take(clerk).wait is None
    with pytest.raises(Conflict):
        clerk.store.deliveries.redeliver(
            "wh_a", clerk.store.deliveries.list_deliveries("wh_a", None).items[0].id, None, by="someone"
        )
    with pytest.raises(Conflict):
        clerk.store.deliveries.add_test_delivery("wh_a", None, by="someone")
    on = clerk.store.webhooks.update_webhook("wh_a", None, {"active": True}, by="someone")
    assert (on.active, on.failures, on.off_reason, on.not_before) == (True, 0, None, None)
    assert clerk.store.deliveries.list_due_webhooks(limit=10) == ["wh_a"], "what was pending goes on"


def test_failed_test_delivery_has_no_side_effects(clerk: StoreDriver) -> None:
    webhook(clerk)
    first, second = (clerk.store.deliveries.add_test_delivery("wh_a", None, by="someone") for _ in range(2))
    assert first.id != second.id
    assert (first.type, first.session_id) == (TEST_EVENT, None)
    found = take(clerk)
    assert json.loads(found.sendings[0].body)["type"] == TEST_EVENT
    assert not end(clerk, found, AbandonDelivery("test_failed"), off_after=1)
    assert clerk.store.deliveries.get_delivery("wh_a", first.id, None).state is DeliveryState.FAILED
    assert clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items == ()
    assert clerk.store.webhooks.get_webhook("wh_a", None).active


def test_webhooks_are_kept_listed_changed_and_deleted(clerk: StoreDriver) -> None:
    made = webhook(clerk, description="ours")
    assert (made.events, made.timeout, made.active, made.created_by) == (
        validate_subscription(None),
        10 * SECOND,
        True,
        "someone",
    )
    changed = clerk.store.webhooks.update_webhook(
        "wh_a", None, {"url": "https://example.org/y", "events": ("run.*",), "timeout": SECOND, "secret": "s"}, by="x"
    )
    assert (changed.url, changed.events, changed.timeout) == ("https://example.org/y", ("run.*",), SECOND)
    with pytest.raises(InvalidRequest):
        clerk.store.webhooks.update_webhook("wh_a", None, {"workspace_id": "x"}, by="x")
    for name in ("wh_b", "wh_c"):
        webhook(clerk, name)
    page = clerk.store.webhooks.list_webhooks(None, limit=2)
    rest = clerk.store.webhooks.list_webhooks(DEFAULT_WORKSPACE, cursor=page.next_cursor, limit=2)
    assert [each.id for each in (*page.items, *rest.items)] == ["wh_c", "wh_b", "wh_a"]
    end_run(clerk, "a")
    taken = take(clerk)
    clerk.store.webhooks.delete_webhook("wh_a", None, by="x")
    assert take(clerk) == DeliveryBatch(webhook_id="wh_a")
    assert not end(clerk, taken, Delivered()), "what is on its way finds nothing any more"
    for look in (clerk.store.webhooks.get_webhook, clerk.store.deliveries.list_deliveries):
        with pytest.raises(NotFound):
            look("wh_a", None)
    assert clerk.behind.query("SELECT count(*) FROM webhook_deliveries WHERE webhook_id = 'wh_a'") == [(0,)]
    actions = [row[0] for row in clerk.behind.query("SELECT action FROM audit WHERE subject = 'wh_a' ORDER BY id")]
    assert actions == ["webhook.created", "webhook.changed", "webhook.deleted"]
    with pytest.raises(NotFound):
        webhook(clerk, "wh_d", workspace_id=WorkspaceId("nowhere"))


def test_webhooks_are_isolated_by_workspace(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    [delivery] = clerk.store.deliveries.list_deliveries("wh_a", DEFAULT_WORKSPACE).items
    assert clerk.store.webhooks.list_webhooks(OTHER).items == ()
    for call in (
        lambda: clerk.store.webhooks.get_webhook("wh_a", OTHER),
        lambda: clerk.store.webhooks.update_webhook("wh_a", OTHER, {"active": False}, by="x"),
        lambda: clerk.store.webhooks.delete_webhook("wh_a", OTHER, by="x"),
        lambda: clerk.store.deliveries.list_deliveries("wh_a", OTHER),
        lambda: clerk.store.deliveries.get_delivery("wh_a", delivery.id, OTHER),
        lambda: clerk.store.deliveries.redeliver("wh_a", delivery.id, OTHER, by="x"),
        lambda: clerk.store.deliveries.add_test_delivery("wh_a", OTHER, by="x"),
        lambda: clerk.store.deliveries.get_delivery("wh_b", delivery.id, None),
    ):
        with pytest.raises(NotFound):
            call()
    assert clerk.store.webhooks.get_webhook("wh_a", None).active
    assert clerk.store.sessions.get_session(SessionId("s1"), None).id == "s1"


def test_the_log_is_bounded(clerk: StoreDriver) -> None:
    webhook(clerk)
    end_run(clerk, "a")
    for _ in range(40):
        found = take(clerk)
        end(clerk, found, RetryDelivery(timedelta(0)))
        due(clerk, found.sendings[0].id)
    log = clerk.store.deliveries.get_delivery("wh_a", found.sendings[0].id, None).log
    assert [entry["try"] for entry in log] == list(range(9, 41))


def test_concurrent_operations_do_not_deadlock(clerk: StoreDriver) -> None:
    """Each delivery is also attempted by only one sender at a time."""
    names = [f"p{number}" for number in range(4)]
    for name in names:
        clerk.session(name)
    for name in ("wh_a", "wh_b", "wh_gone"):
        webhook(clerk, name)
    sent: Counter[tuple[str, int]] = Counter()
    ended = threading.Event()

    def work(name: str) -> None:
        for number in range(10):
            clerk.submit(name, f"{name}.{number}")
            clerk.settle(clerk.start(name), RunStatus.FAILED if number % 2 else RunStatus.COMPLETED)

    def deliver(name: str) -> None:
        while True:
            last = ended.is_set()
            found = take(clerk, name, limit=3)
            if not found.sendings:
                if last:
                    return
                ended.wait(0.02)
                continue
            sent.update((each.id, each.tries) for each in found.sendings)
            given_up = any(each.type == "run.failed" for each in found.sendings)
            clerk.store.deliveries.settle_deliveries(
                name,
                [
                    DeliveryAttemptResult(sending=each, verdict=AbandonDelivery("x") if given_up else Delivered())
                    for each in found.sendings
                ],
                pause=timedelta(0),
                off_after=1_000,
            )

    def change() -> None:
        for number in range(10):
            clerk.store.webhooks.update_webhook("wh_b", None, {"description": str(number)}, by="someone")
            for delivery in clerk.store.deliveries.list_deliveries(
                "wh_a", None, state=DeliveryState.FAILED, limit=2
            ).items:
                clerk.store.deliveries.redeliver("wh_a", delivery.id, None, by="someone")
        clerk.store.webhooks.delete_webhook("wh_gone", None, by="someone")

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
        found = clerk.store.deliveries.list_deliveries(name, None, limit=1_000).items
        assert len(found) == 40
        assert not [each for each in found if each.state is DeliveryState.PENDING]
    assert {each.webhook_id for each in clerk.store.deliveries.list_deliveries("wh_b", None, limit=1_000).items} == {
        "wh_b"
    }
    b = {each.id for each in clerk.store.deliveries.list_deliveries("wh_b", None, limit=1_000).items}
    assert {sent[delivery, 1] for delivery in b} == {1}, "one try each"
    clerk.audit()
