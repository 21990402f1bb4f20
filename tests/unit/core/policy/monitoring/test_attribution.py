"""Test the usage for which no actor accounts."""

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.policy.monitoring.attribution import add_unattributed


@pytest.mark.parametrize(
    ("tokens", "cost", "rest"),
    [(30, 0.3, None), (30, 0.3000004, None), (31, 0.3, (1, 0)), (30, 0.300001, (0, 0.000001))],
)
def test_unknown_actor_gets_the_rest_but_no_rounding_error(tokens, cost, rest):
    by_actor = {
        "key:a": {"codex": Usage(input_tokens=10, cost_usd=0.1)},
        "key:b": {"codex": Usage(input_tokens=20, cost_usd=0.2)},
        "key:c": {},
    }
    found = dict(add_unattributed(by_actor, {"codex": Usage(input_tokens=tokens, cost_usd=cost)}))
    unknown = found.pop("unknown", {}).get("codex")
    assert found == by_actor
    assert (unknown and (unknown.total_tokens, round(unknown.cost_usd or 0, 6))) == rest
