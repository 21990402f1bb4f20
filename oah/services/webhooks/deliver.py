"""Send a webhook's pending deliveries in batches, counting each attempt before it is sent.

Delivery is at least once. If the process dies before recording a response, the delivery is sent again with the same ID.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from oah.core.policy.webhooks import signatures
from oah.core.policy.webhooks.delivery import (
    TEST_EVENT,
    AbandonDelivery,
    Delivered,
    DeliveryDecision,
    DeliveryRules,
    RetryDelivery,
    compute_endpoint_backoff,
    evaluate_delivery,
)
from oah.ports.clock import Clock, Ids
from oah.ports.http import HttpFailure, HttpRequest, HttpResponse, HttpSender
from oah.ports.store.webhooks import ClaimedDelivery, DeliveryAttemptResult, DeliveryBatch, DeliveryStore
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

CLAIM_MARGIN = timedelta(seconds=10)
"""How long a delivery stays claimed beyond its timeout, so that a busy machine can record the result."""
TIME_SLICE = timedelta(seconds=5)
"""Time spent on one webhook before yielding to other tasks."""
MAX_EXCERPT_CHARS = 500
"""Maximum response characters stored in the delivery log."""


@dataclass(frozen=True, slots=True)
class DeliverWebhook:
    """Handler for the `webhook` task. `at_once` is the batch size."""

    store: DeliveryStore
    sender: HttpSender
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    rules: DeliveryRules = field(default_factory=DeliveryRules)
    at_once: int = 16
    version: str = "0"
    console_url: str = ""
    should_continue: Callable[[], bool] = field(default=lambda: True)

    def __call__(self, webhook_id: str) -> timedelta | None:
        """Send batches until nothing is due, the time slice ends or the process stops.

        Returns the delay before the next call, or None if nothing is pending. On `Unavailable`, claimed deliveries are
        retried later.
        """
        until = self.clock.monotonic() + TIME_SLICE.total_seconds()
        while self.should_continue() and self.clock.monotonic() < until:
            batch = self.store.claim_deliveries(
                webhook_id, limit=self.at_once, hold=CLAIM_MARGIN, console_url=self.console_url
            )
            if not batch.claimed:
                return batch.wait
            backoff = self._send_batch(batch)
            if backoff is not None:
                return backoff
        return timedelta(0)

    def _send_batch(self, found: DeliveryBatch) -> timedelta | None:
        """Send a batch and record the results. Return a backoff delay, or None if any delivery succeeded."""
        responses = self.sender.send_all([_build_request(found, each, self.version) for each in found.claimed])
        results = [
            self._evaluate_response(each, response) for each, response in zip(found.claimed, responses, strict=True)
        ]
        wait = compute_endpoint_backoff(found.failures + 1, self.rules)
        disabled = self.store.record_results(found.webhook_id, results, pause=wait, off_after=self.rules.rounds)
        for each in results:
            self.telemetry.count("oah_webhook_deliveries_total", outcome=_outcome_label(each.verdict))
        if disabled:
            log.warning("webhook %s was disabled because its deliveries keep failing", found.webhook_id)
            self.telemetry.count("oah_webhooks_switched_off_total")
        return None if any(isinstance(each.verdict, Delivered) for each in results) else wait

    def _evaluate_response(self, sending: ClaimedDelivery, answer: HttpResponse | HttpFailure) -> DeliveryAttemptResult:
        entry: dict[str, Any] = {"duration_ms": round(answer.duration.total_seconds() * 1_000)}
        status, retry_after = None, None
        match answer:
            case HttpResponse():
                status, retry_after = answer.status, answer.retry_after
                entry |= {"status": status, "excerpt": answer.text[:MAX_EXCERPT_CHARS]}
            case HttpFailure():
                entry |= {"error": f"{answer.fault}: {answer.message}"[:MAX_EXCERPT_CHARS]}
        verdict = evaluate_delivery(
            status,
            tries=sending.tries,
            testing=sending.type == TEST_EVENT,
            retry_after=retry_after,
            chance=self.ids.random_fraction(),
            rules=self.rules,
        )
        return DeliveryAttemptResult(claimed=sending, verdict=verdict, entry=entry)


def _outcome_label(verdict: DeliveryDecision) -> str:
    match verdict:
        case Delivered():
            return "delivered"
        case RetryDelivery():
            return "retried"
        case AbandonDelivery():
            return "failed"


def _build_request(found: DeliveryBatch, sending: ClaimedDelivery, version: str) -> HttpRequest:
    body, timestamp = sending.body.encode(), int(sending.at.timestamp())
    headers = {
        "content-type": "application/json",
        "user-agent": f"oah-webhooks/{version}",
        "webhook-id": sending.id,
        "webhook-timestamp": str(timestamp),
        "webhook-signature": " ".join(
            signatures.sign(secret, message_id=sending.id, timestamp=timestamp, body=body)
            for secret in (found.secret, found.previous_secret)
            if secret
        ),
    }
    return HttpRequest(found.url, body, headers, timeout=found.timeout)
