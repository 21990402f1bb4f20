"""Webhook event subscriptions and retry policy.

By default, a delivery is retried for about an hour. The endpoint also backs off after each round in which every
delivery failed, so an unavailable receiver is not contacted once per pending delivery.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from oah.core.model.runs.event import EventType
from oah.errors import InvalidRequest

TEST_EVENT = "webhook.test"
"""Event type of a test delivery, which is never retried."""

QUESTION_ASKED = "question.asked"
"""The type of a delivery for a `run.waiting_tool` event that has a question."""

RUN_END_EVENTS = (EventType.RUN_COMPLETED, EventType.RUN_FAILED, EventType.RUN_CANCELLED, EventType.RUN_TIMED_OUT)
WEBHOOK_EVENTS: tuple[str, ...] = (
    *RUN_END_EVENTS,
    EventType.RUN_QUARANTINED,
    EventType.RUN_RECOVERED,
    EventType.RUN_RETRYING,
    EventType.RUN_VOIDED,
    EventType.DEAD_LETTER_ADDED,
    EventType.DEAD_LETTER_EVICTED,
    EventType.DEAD_LETTER_REDRIVEN,
    EventType.DEAD_LETTER_PURGED,
    QUESTION_ASKED,
    EventType.PULL_REQUEST_OPENED,
)
"""Events available to webhooks. High-frequency events are available only through event streams."""
EVENT_GROUPS = ("run.*", "dead_letter.*")
DEFAULT_EVENTS: tuple[str, ...] = (*RUN_END_EVENTS, EventType.RUN_QUARANTINED, "dead_letter.*")
MIN_TIMEOUT_SECONDS = 0.1
MAX_TIMEOUT_SECONDS = 30

_WEBHOOK_EVENT_SET = frozenset(WEBHOOK_EVENTS)
OUTBOX = "outbox"
"""The dead letter kind for failed webhook deliveries."""


def validate_subscription(events: Iterable[str] | None) -> tuple[str, ...]:
    """Validate and deduplicate event types and groups, keeping their order. None selects the defaults.

    Raises:
        InvalidRequest: If the list is empty or contains an unsupported event.
    """
    if events is None:
        return tuple(str(event) for event in DEFAULT_EVENTS)
    requested = tuple(dict.fromkeys(str(event) for event in events))
    if not requested:
        raise InvalidRequest("a webhook needs at least one event type", hint=_hint())
    for event in requested:
        if event not in _WEBHOOK_EVENT_SET and event not in EVENT_GROUPS:
            raise InvalidRequest(f"unsupported webhook event '{event[:80]}'", code="unknown_event", hint=_hint())
    return requested


def validate_timeout(seconds: float) -> timedelta:
    """Return the time that a receiver has to respond. Raises `InvalidRequest`."""
    if not MIN_TIMEOUT_SECONDS <= seconds <= MAX_TIMEOUT_SECONDS:
        raise InvalidRequest(f"timeout_seconds must be {MIN_TIMEOUT_SECONDS} to {MAX_TIMEOUT_SECONDS}")
    return timedelta(seconds=seconds)


def _hint() -> str:
    return f"one of {', '.join((*EVENT_GROUPS, *WEBHOOK_EVENTS))}"


def is_webhook_event(kind: str, data: Mapping[str, Any]) -> bool:
    """Return whether an event may be sent to webhooks.

    Dead letter events about failed webhook deliveries are excluded, because they would cause an endless loop.
    """
    return kind in _WEBHOOK_EVENT_SET and not (kind.startswith("dead_letter.") and data.get("kind") == OUTBOX)


@dataclass(frozen=True, slots=True)
class DeliveryRules:
    """Retry settings for deliveries and endpoints.

    A delivery gets `tries` attempts. Its delay starts at `first`, grows by `factor` up to `longest`, and is randomly
    shortened by up to the fraction `jitter`.

    An endpoint's backoff starts at `pause` and doubles up to `longest_pause`. The endpoint is disabled after `rounds`
    consecutive failed rounds.
    """

    tries: int = 8
    first: timedelta = timedelta(seconds=5)
    factor: float = 3.0
    longest: timedelta = timedelta(minutes=30)
    jitter: float = 0.2
    max_retry_after: timedelta = timedelta(hours=1)
    """The longest ``Retry-After`` that is honoured."""
    pause: timedelta = timedelta(seconds=1)
    longest_pause: timedelta = timedelta(minutes=1)
    rounds: int = 100


@dataclass(frozen=True, slots=True)
class Delivered:
    """The receiver accepted the delivery."""


@dataclass(frozen=True, slots=True)
class RetryDelivery:
    """Retry the delivery after the given delay."""

    after: timedelta


@dataclass(frozen=True, slots=True)
class AbandonDelivery:
    """Stop retrying automatically. `gone` means that the receiver returned 410 and wants no further deliveries."""

    code: str
    gone: bool = False


type DeliveryDecision = Delivered | RetryDelivery | AbandonDelivery


def evaluate_delivery(
    status: int | None,
    *,
    tries: int,
    testing: bool,
    retry_after: timedelta | None,
    chance: float,
    rules: DeliveryRules,
) -> DeliveryDecision:
    """Decide the next step after a delivery attempt.

    `status` is the HTTP status, or None if there was no response. `tries` includes this attempt. `chance` is a random
    value in [0, 1), used for jitter.
    """
    if status is not None and 200 <= status < 300:
        return Delivered()
    if status == 410:
        return AbandonDelivery("gone", gone=True)
    if testing or tries >= rules.tries:
        return AbandonDelivery("test_failed" if testing else "exhausted")
    backoff = min(rules.first.total_seconds() * rules.factor ** (tries - 1), rules.longest.total_seconds())
    wait = timedelta(seconds=backoff * (1 - rules.jitter * chance))
    return RetryDelivery(max(wait, min(retry_after or timedelta(0), rules.max_retry_after)))


def compute_endpoint_backoff(failed_rounds: int, rules: DeliveryRules) -> timedelta:
    """Return an endpoint's backoff after one or more consecutive failed rounds."""
    return min(rules.pause * (1 << min(failed_rounds - 1, 20)), rules.longest_pause)
