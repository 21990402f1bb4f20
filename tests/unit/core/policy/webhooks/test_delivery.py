"""Tests for webhook subscriptions and delivery retries."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.event import EventType
from oah.core.policy.webhooks.delivery import (
    DEFAULT_EVENTS,
    WEBHOOK_EVENTS,
    AbandonDelivery,
    Delivered,
    DeliveryDecision,
    DeliveryRules,
    RetryDelivery,
    compute_endpoint_backoff,
    evaluate_delivery,
    is_webhook_event,
    validate_subscription,
)
from oah.errors import InvalidRequest

RULES = DeliveryRules()


def verdict(status: int | None, tries: int = 1, *, testing: bool = False, **more: object) -> DeliveryDecision:
    chance = float(str(more.get("chance", 0.0)))
    after = more.get("retry_after")
    retry_after = after if isinstance(after, timedelta) else None
    return evaluate_delivery(status, tries=tries, testing=testing, retry_after=retry_after, chance=chance, rules=RULES)


def test_subscription_is_validated_and_deduplicated() -> None:
    assert validate_subscription(None) == tuple(map(str, DEFAULT_EVENTS))
    assert "dead_letter.*" in validate_subscription(None)
    assert validate_subscription(["run.failed", "run.*", "run.failed"]) == ("run.failed", "run.*")
    assert all(event.ends_run == (str(event) in validate_subscription(None)[:4]) for event in EventType)
    for wrong in ([], ["run.output"], ["run.started"], ["*"], ["nothing.*"], ["run.completed "]):
        with pytest.raises(InvalidRequest):
            validate_subscription(wrong)


def test_webhook_dead_letters_do_not_trigger_webhooks() -> None:
    assert all(is_webhook_event(kind, {"kind": "run"}) for kind in WEBHOOK_EVENTS)
    assert not is_webhook_event("dead_letter.added", {"kind": "outbox"})
    assert is_webhook_event("run.failed", {"kind": "outbox"})
    assert not is_webhook_event("run.output", {})
    assert not is_webhook_event("run.queued", {})


@given(st.integers(min_value=200, max_value=299), st.integers(min_value=1, max_value=100))
def test_2xx_is_delivered_on_any_attempt(status: int, tries: int) -> None:
    assert verdict(status, tries) == Delivered()


@pytest.mark.parametrize("status", [None, 100, 301, 307, 400, 401, 404, 429, 500, 503])
def test_failure_is_retried_until_attempt_limit(status: int | None) -> None:
    for tries in range(1, RULES.tries):
        assert isinstance(verdict(status, tries), RetryDelivery)
    assert verdict(status, RULES.tries) == AbandonDelivery("exhausted")


def test_410_and_test_deliveries_are_not_retried() -> None:
    assert verdict(410) == AbandonDelivery("gone", gone=True)
    assert verdict(500, testing=True) == AbandonDelivery("test_failed")
    assert verdict(200, testing=True) == Delivered()


@given(st.integers(min_value=1, max_value=7), st.floats(min_value=0, max_value=1, exclude_max=True))
def test_jitter_only_shortens_backoff(tries: int, chance: float) -> None:
    whole, shortened = verdict(500, tries), verdict(500, tries, chance=chance)
    assert isinstance(whole, RetryDelivery)
    assert isinstance(shortened, RetryDelivery)
    assert whole.after * (1 - RULES.jitter) - timedelta(seconds=1) <= shortened.after <= whole.after <= RULES.longest


def test_all_tries_together_take_about_an_hour() -> None:
    waits = [verdict(500, tries) for tries in range(1, RULES.tries)]
    total = sum((each.after for each in waits if isinstance(each, RetryDelivery)), timedelta(0))
    assert timedelta(minutes=50) < total < timedelta(minutes=70)


def test_retry_after_is_honoured_up_to_limit() -> None:
    assert verdict(503, retry_after=timedelta(minutes=10)) == RetryDelivery(timedelta(minutes=10))
    assert verdict(503, retry_after=timedelta(days=10)) == RetryDelivery(RULES.max_retry_after)
    assert verdict(503, retry_after=timedelta(0)) == verdict(503)


def test_failing_webhook_backoff_is_bounded() -> None:
    pauses = [compute_endpoint_backoff(rounds, RULES) for rounds in range(1, RULES.rounds + 1)]
    assert pauses == sorted(pauses)
    assert (pauses[0], pauses[-1]) == (RULES.pause, RULES.longest_pause)
    assert timedelta(hours=1) < sum(pauses, timedelta(0)) < timedelta(hours=2)
    assert compute_endpoint_backoff(10**6, RULES) == RULES.longest_pause


def test_unknown_event_is_refused_with_the_known_ones() -> None:
    with pytest.raises(InvalidRequest, match=r"run\.output") as refused:
        validate_subscription(["run.output"])
    assert (refused.value.code, "run.completed" in refused.value.hint) == ("unknown_event", True)


def test_redirect_is_not_a_delivery() -> None:
    decision = evaluate_delivery(300, tries=1, testing=False, retry_after=None, chance=0, rules=DeliveryRules())
    assert decision == RetryDelivery(DeliveryRules().first)
