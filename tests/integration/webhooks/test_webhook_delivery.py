"""Test webhook signing, retries, logging and final failure."""

from datetime import timedelta

import pytest

from oah.adapters.http.sender import HttpCoreSender
from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.runs.run import RunStatus
from oah.core.policy.isolation import egress
from oah.core.policy.webhooks.delivery import DeliveryRules
from oah.core.policy.webhooks.signatures import encode_secret
from oah.errors import InvalidRequest
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind
from oah.ports.store.webhooks import DeliveryState, WebhookDelivery
from oah.services.webhooks import endpoints as webhooks
from oah.services.webhooks.deliver import DeliverWebhook
from tests.support.harnesses.store_driver import StoreDriver
from tests.support.mocks.receiver import Receiver, status

INSIDE = egress.EgressRules(allow_private=True)
QUICK = DeliveryRules(
    tries=4, first=timedelta(milliseconds=1), factor=1.0, pause=timedelta(milliseconds=1), longest_pause=timedelta(0)
)


class WebhookHarness:
    """A stored webhook and its delivery handler."""

    def __init__(
        self, store_driver: StoreDriver, url: str, *, rules: DeliveryRules = QUICK, where: egress.EgressRules = INSIDE
    ) -> None:
        self.store_driver = store_driver
        self.ids = SystemIds()
        self.telemetry = PrometheusTelemetry(process="test", version="1")
        made = webhooks.create(
            store_driver.store.webhooks,
            self.ids,
            webhooks.Limits(INSIDE, timedelta(seconds=30)),
            workspace_id=DEFAULT_WORKSPACE,
            url=url,
            events=None,
            description=None,
            timeout_seconds=None,
            secret=None,
            by="someone",
        )
        self.id, self.secret = made.webhook.id, made.secret
        self.deliver = DeliverWebhook(
            store_driver.store.deliveries,
            HttpCoreSender(where),
            SystemClock(),
            self.ids,
            self.telemetry,
            rules,
            version="1",
        )

    def set_timeout(self, seconds: float) -> None:
        changes = {"timeout_seconds": seconds}
        webhooks.update(self.store_driver.store.webhooks, webhooks.Limits(INSIDE), self.id, None, changes, by="someone")

    def end_run(self, run_id: str, status: RunStatus = RunStatus.COMPLETED) -> None:
        self.store_driver.submit(run_id=run_id, input="secret input")
        self.store_driver.settle(self.store_driver.start(), status)

    def until_done(self) -> None:
        """Call the handler until it requests no further retry."""
        for _ in range(100):
            wait = self.deliver(self.id)
            if wait is None:
                return
            assert wait < timedelta(seconds=2), wait
        raise AssertionError("it goes on for ever")

    @property
    def deliveries(self) -> list[WebhookDelivery]:
        return list(self.store_driver.store.deliveries.list_deliveries(self.id, None).items)[::-1]

    def counted(self, outcome: str) -> float:
        text, _ = self.telemetry.exposition()
        name = f'oah_webhook_deliveries_total{{outcome="{outcome}"}} '
        return sum(float(line.removeprefix(name)) for line in text.decode().splitlines() if line.startswith(name))


def test_finished_run_sends_signed_webhook(store_driver: StoreDriver, receiver: Receiver) -> None:
    harness = WebhookHarness(store_driver, receiver.url)
    harness.end_run("a")
    harness.end_run("b", RunStatus.FAILED)
    harness.until_done()
    bodies = {got.verified(harness.secret)["run"]["id"]: got.verified(harness.secret) for got in receiver.got}
    assert {run: body["type"] for run, body in bodies.items()} == {"a": "run.completed", "b": "run.failed"}
    for got in receiver.got:
        assert got.headers["content-type"] == "application/json"
        assert got.headers["user-agent"].startswith("oah-webhooks/")
        assert got.id == got.verified(harness.secret)["id"]
        assert b"secret input" not in got.body
    numbers = [bodies[run]["number"] for run in ("a", "b")]
    assert numbers == sorted(numbers)
    assert {each.state for each in harness.deliveries} == {DeliveryState.DELIVERED}
    assert harness.counted("delivered") == 2


def test_delivery_is_retried_until_accepted(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [status(500, "busy"), status(302, location="/"), receiver.hang_up, status(200, "thanks")]
    harness = WebhookHarness(store_driver, receiver.url)
    harness.end_run("a")
    harness.until_done()
    assert len({(got.id, got.body) for got in receiver.got}) == 1
    [delivery] = harness.deliveries
    assert delivery.state is DeliveryState.DELIVERED
    outcomes = [(entry["try"], entry["outcome"], entry.get("status")) for entry in delivery.log]
    assert outcomes == [(1, "failed", 500), (2, "failed", 302), (3, "failed", None), (4, "delivered", 200)]
    assert delivery.log[0]["excerpt"] == "busy"
    assert delivery.log[2]["error"].startswith("protocol:")
    assert all(entry["duration_ms"] >= 0 and entry["at"].endswith("Z") for entry in delivery.log)
    assert (harness.counted("retried"), harness.counted("delivered")) == (3, 1)


def test_a_receiver_that_takes_too_long_is_a_failure(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [receiver.silence]
    harness = WebhookHarness(store_driver, receiver.url)
    harness.set_timeout(0.3)
    harness.end_run("a")
    harness.deliver(harness.id)
    receiver.answers = [status(204)]
    harness.set_timeout(30)
    harness.until_done()
    [delivery] = harness.deliveries
    assert [entry["outcome"] for entry in delivery.log] == ["failed", "delivered"]
    assert delivery.log[0]["error"].startswith("timeout:")
    assert 250 <= delivery.log[0]["duration_ms"] < 30_000


def test_exhausted_delivery_is_dead_lettered(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [status(500)]
    harness = WebhookHarness(store_driver, receiver.url)
    harness.end_run("a")
    harness.until_done()
    [delivery] = harness.deliveries
    assert (delivery.state, len(delivery.log), len(receiver.got)) == (DeliveryState.FAILED, 4, 4)
    [letter] = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.OUTBOX)).items
    assert (letter.subject, letter.attempts) == (delivery.id, 4)
    assert (harness.counted("retried"), harness.counted("failed")) == (3, 1)

    receiver.answers = [status(204)]
    store_driver.store.deliveries.redeliver(harness.id, delivery.id, None, by="someone")
    harness.until_done()
    assert harness.deliveries[0].state is DeliveryState.DELIVERED
    assert len({(got.id, got.body) for got in receiver.got}) == 1
    store_driver.audit()


def test_status_410_disables_webhook(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [status(410)]
    harness = WebhookHarness(store_driver, receiver.url)
    for name in "abc":
        harness.end_run(name)
    harness.until_done()
    found = store_driver.store.webhooks.get_webhook(harness.id, None)
    assert (found.active, found.off_reason) == (False, "gone")
    harness.end_run("d")
    harness.until_done()
    assert len(harness.deliveries) == 3


def test_persistent_failure_disables_webhook(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [status(500)]
    harness = WebhookHarness(
        store_driver,
        receiver.url,
        rules=DeliveryRules(tries=50, first=timedelta(0), longest_pause=timedelta(0), rounds=10),
    )
    for name in "ab":
        harness.end_run(name)
    harness.until_done()
    found = store_driver.store.webhooks.get_webhook(harness.id, None)
    assert (found.active, found.off_reason, found.failures) == (False, "failing", 10)
    assert len(receiver.got) == 2 + 9
    assert {each.state for each in harness.deliveries} == {DeliveryState.PENDING}
    receiver.answers = [status(204)]
    store_driver.store.webhooks.update_webhook(harness.id, None, {"active": True}, by="someone")
    harness.until_done()
    assert {each.state for each in harness.deliveries} == {DeliveryState.DELIVERED}


def test_private_address_is_rejected_at_delivery(store_driver: StoreDriver, receiver: Receiver) -> None:
    harness = WebhookHarness(store_driver, receiver.url, where=egress.EgressRules())
    harness.end_run("a")
    harness.until_done()
    [delivery] = harness.deliveries
    assert delivery.state is DeliveryState.FAILED
    assert {entry["error"] for entry in delivery.log} == {"refused: 127.0.0.1 is a loopback address"}
    assert receiver.got == []


def test_interrupted_delivery_is_logged_and_retried(store_driver: StoreDriver, receiver: Receiver) -> None:
    harness = WebhookHarness(store_driver, receiver.url)
    harness.end_run("a")
    taken = store_driver.store.deliveries.claim_deliveries(
        harness.id, limit=16, hold=timedelta(0)
    )  # Simulate a crash here.
    store_driver.behind.query("UPDATE webhook_deliveries SET next_at = created_at")
    harness.until_done()
    [delivery] = harness.deliveries
    assert [entry["outcome"] for entry in delivery.log] == ["interrupted", "delivered"]
    assert receiver.got[0].id == taken.claimed[0].id


def test_a_test_delivery_is_tried_once(store_driver: StoreDriver, receiver: Receiver) -> None:
    receiver.answers = [status(500), status(204)]
    harness = WebhookHarness(store_driver, receiver.url)
    for state in (DeliveryState.FAILED, DeliveryState.DELIVERED):
        made = store_driver.store.deliveries.add_test_delivery(harness.id, None, by="someone")
        harness.until_done()
        found = store_driver.store.deliveries.get_delivery(harness.id, made.id, None)
        assert (found.state, len(found.log)) == (state, 1)
        body = receiver.got[-1].verified(harness.secret)
        assert (body["type"], body["run"], body["session_id"]) == ("webhook.test", None, None)
    assert store_driver.store.webhooks.get_webhook(harness.id, None).failures == 0


def test_backlog_is_delivered_in_batches(store_driver: StoreDriver, receiver: Receiver) -> None:
    harness = WebhookHarness(store_driver, receiver.url)
    for number in range(50):
        harness.end_run(f"r{number}")
    harness.until_done()
    assert len(receiver.got) == len({got.id for got in receiver.got}) == 50


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"url": "http://user:pw@example.org/"}, "invalid_url"),
        ({"url": "gopher://example.org/"}, "invalid_url"),
        ({"url": "http://169.254.169.254/latest/meta-data"}, "address_refused"),
        ({"events": ["run.output"]}, "unknown_event"),
        ({"secret": "secret"}, "invalid_secret"),
        ({"timeout_seconds": 31}, "invalid_request"),
        ({"timeout_seconds": None}, "invalid_request"),
        ({"description": "\0"}, "invalid_text"),
    ],
)
def test_invalid_webhook_change_is_rejected(
    store_driver: StoreDriver, receiver: Receiver, change: dict, code: str
) -> None:
    harness = WebhookHarness(store_driver, receiver.url)
    with pytest.raises(InvalidRequest) as refused:
        webhooks.update(store_driver.store.webhooks, webhooks.Limits(INSIDE), harness.id, None, change, by="someone")
    assert refused.value.code == code
    assert store_driver.store.webhooks.get_webhook(harness.id, None).url == receiver.url


@pytest.mark.parametrize(("overlap", "count"), [(3600, 2), (0.000001, 1), (0, 1)])
def test_replaced_secret_signs_until_the_overlap_ends(
    store_driver: StoreDriver, receiver: Receiver, overlap, count
) -> None:
    harness, new = WebhookHarness(store_driver, receiver.url), encode_secret(b"n" * 32)
    for seconds in (3600, overlap):  # repeating the request must not displace the old secret
        changes = {"secret": new, "secret_overlap_seconds": seconds}
        webhooks.update(store_driver.store.webhooks, webhooks.Limits(), harness.id, None, changes, by="someone")
    harness.end_run("a")
    harness.until_done()
    got = receiver.got[0]
    assert len(got.headers["webhook-signature"].split()) == count
    assert all(got.verified(secret) for secret in (new, harness.secret)[:count])
