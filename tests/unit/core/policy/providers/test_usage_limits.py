"""Test which limit stops a run's next model request."""

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.model.providers.usage_limit import UsageLimit
from oah.core.policy.providers.usage_limits import find_reached_limit

USED = Usage(input_tokens=100, cost_usd=2.5)


@pytest.mark.parametrize(
    ("limit", "code", "facts"),
    [
        (UsageLimit("own", 100, None, USED), "usage_limit", ["this run", "100 of 100"]),
        (UsageLimit("parent", 500, 2.5, USED), "usage_limit", ["parent", "$2.5 of $2.5"]),
        (UsageLimit(None, 99, None, USED), "budget_exhausted", ["workspace", "100 of 99"]),
    ],
)
def test_first_reached_limit_stops_the_run(limit, code, facts):
    error = find_reached_limit([UsageLimit(None, 101, 2.6, USED), limit], "own")
    assert error.code == code
    assert [fact for fact in facts if fact not in error.message] == []


def test_run_without_usage_reaches_no_limit():
    assert find_reached_limit([UsageLimit("own", 1, 0.01, Usage())], "own") is None


@pytest.mark.parametrize(("run_id", "owner"), [(None, "workspace"), ("own", "this run")])
def test_model_without_a_price_needs_a_token_limit(run_id, owner):
    error = find_reached_limit([UsageLimit(run_id, None, 9.0, USED)], "own", unpriced="new-model")
    assert error.code == "limit_unenforceable"
    assert "new-model" in error.message and owner in error.message
    assert find_reached_limit([UsageLimit(run_id, 500, 9.0, USED)], "own", unpriced="new-model") is None
