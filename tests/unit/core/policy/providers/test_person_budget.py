"""A person's budget warns from 80%, and refuses at a limit."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.providers.budget import Budget, BudgetPeriod, BudgetStatus
from oah.core.model.providers.usage import Usage
from oah.core.policy.providers.person_budget import find_refusal, find_warning, is_budgeted

RESET = datetime(2030, 2, 1, tzinfo=UTC)
BUDGET = Budget(BudgetPeriod.MONTH, max_tokens=1000, max_cost_usd=10)


@pytest.mark.parametrize(
    ("actor", "options", "expected"),
    [
        ("person:ann@example.test", {}, True),
        ("watch:shop:ann", {}, True),
        ("key:key_1:ann", {"publish": {"pull_request": True}}, True),
        ("key:key_1:ann", {"publish": {"skip_agent": True}}, False),
        *((actor, {}, False) for actor in ("key:key_1", "watch:shop", "schedule:daily", "run:run_1", "local", "")),
    ],
)
def test_only_a_persons_prompts_are_budgeted(actor, options, expected):
    assert is_budgeted(actor, options) == expected


@pytest.mark.parametrize(
    ("used", "warns", "refuses"),
    [
        (Usage(), False, False),
        (Usage(input_tokens=799, cost_usd=7.99), False, False),
        (Usage(input_tokens=700, output_tokens=100), True, False),
        (Usage(cost_usd=8), True, False),
        (Usage(input_tokens=999, cost_usd=9.99), True, False),
        (Usage(input_tokens=1000), True, True),
        (Usage(cost_usd=10), True, True),
    ],
)
def test_nearer_limit_decides(used, warns, refuses):
    status = BudgetStatus(BUDGET, used, RESET)
    assert (find_warning(status) is not None, find_refusal(status, now=RESET) is not None) == (warns, refuses)


def test_refusal_has_the_amounts_and_the_reset():
    error = find_refusal(BudgetStatus(BUDGET, Usage(input_tokens=5, cost_usd=12), RESET), now=RESET - timedelta(days=2))
    assert error.message.endswith("$12.00 of $10.00 and 5 of 1,000 tokens per month, until 2030-02-01 00:00 UTC")
    assert error.retry_after == timedelta(days=2)
