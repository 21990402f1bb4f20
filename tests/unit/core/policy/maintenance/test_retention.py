"""How long each kind of record is kept, and in which order they are deleted."""

from datetime import timedelta

import pytest

from oah.core.policy.maintenance.retention import RetentionKind, RetentionRules, plan_pruning

DAY = timedelta(days=1)


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        ({}, {"events": 14, "recordings": 14, "messages": 14, "homes": 7, "runs": 30, "idempotency_keys": 1}),
        ({"runs": 5}, {"events": 5, "recordings": 5, "messages": 5, "homes": 4.5, "sessions": 5, "bus_messages": 5}),
        ({"runs": 0.1, "idempotency_keys": 0.2}, {"runs": 1, "idempotency_keys": 1}),
        ({"runs": 2, "idempotency_keys": 3}, {"runs": 3, "idempotency_keys": 3}),
        ({"runs": None}, {"runs": None, "sessions": None, "events": 14, "homes": 7}),
        ({"events": None, "homes": None}, {"events": 30, "messages": 30, "recordings": 14, "homes": 27}),
        ({"events": None, "runs": None}, {"events": None}),
    ],
)
def test_nothing_outlives_the_record_that_it_needs(days, expected):
    rules = RetentionRules(**{name: each and each * DAY for name, each in days.items()})
    ages = {step.kind: step.age / DAY for step in plan_pruning(rules)}
    assert {kind: ages.get(kind) for kind in expected} == expected


def test_every_kind_is_pruned_after_the_records_that_refer_to_it():
    order = [step.kind for step in plan_pruning(RetentionRules())]
    assert set(order) == set(RetentionKind)
    for kind in ("dead_letters", "idempotency_keys", "events", "recordings", "homes"):
        assert order.index(kind) < order.index("runs") < order.index("sessions")
