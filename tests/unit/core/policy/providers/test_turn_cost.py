"""Test the cost of a turn that does not pass the proxy, and the administrator's prices."""

from dataclasses import replace

import pytest

from oah.bootstrap.providers.prices import build_turn_pricer
from oah.cli.server_access.connection import load_settings
from oah.core.model.providers.prices import ModelCall
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.errors import OahError

SONNET = "claude-sonnet-4-5"
PRICES = f'{{"Team/Big.1": "{SONNET}", "local": 0, "own": {{"input": 1, "output": 2}}}}'


def call(model, **fields):
    usage = Usage(input_tokens=1000, output_tokens=100)
    return ModelCall(usage=usage, served_model=model, is_foreign=model != SONNET, **fields)


@pytest.mark.parametrize(
    ("calls", "estimate", "cost", "unpriced"),
    [
        ([call(SONNET)], 7, 7, 0),
        ([call(SONNET)], None, 0.0045, 0),
        ([call(SONNET, cache_write_tokens=1000)], None, 0.00525, 0),
        ([call(SONNET, cache_write_tokens=1000, cache_write_1h_tokens=1000)], None, 0.0075, 0),
        ([call(SONNET, cache_write_tokens=-1)], None, None, 1100),
        ([call("gpt-5")], 7, 0.00225, 0),
        ([call("gpt-5", price_options={"service_tier": "priority"})], None, 0.0045, 0),
        ([call("unknown")], 7, 7, 1100),
        ([call("unknown"), call(SONNET)], 7, 7, 1100),
        ([call("unknown"), call(SONNET)], None, 0.0045, 1100),
        ([call("local")], 7, 0, 0),
        ([call("Team/Big.1")], 7, 0.0045, 0),
        ([call(SONNET, requested_model="own", cache_write_tokens=500, cache_write_1h_tokens=500)], 7, 0.0012, 0),
    ],
)
def test_cost_is_right_or_marked_as_incomplete(monkeypatch, calls, estimate, cost, unpriced):
    monkeypatch.setenv("OAH_PRICES", PRICES)
    reported = replace(sum((each.usage for each in calls), UNKNOWN_USAGE), cost_usd=estimate)
    usage = build_turn_pricer(load_settings()).complete(reported, calls)
    assert (usage.cost_usd, usage.count_unpriced()) == (pytest.approx(cost), unpriced)


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        ('"no-such-model"', "has no list price"),
        ("3", "must be 0"),
        ('{"input": 1}', "input and output"),
        ('{"like": "gpt-5", "input": 1, "output": 1}', "either like"),
        ('{"input": -1, "output": 1}', "(?i)input"),
        ('{"input": NaN, "output": 1}', "(?i)input"),
        ("false", "must be 0"),
        ("null", "must be 0"),
        ('{"input": true, "output": 1}', "expected a number"),
        ('{"input": 3e-6, "output": 1.5e-5}', "per million tokens"),
        ('{"1-mini": 0}', "quote a model name that contains a dot"),
    ],
)
def test_invalid_price_is_refused(monkeypatch, entry, reason):
    monkeypatch.setenv("OAH_PRICES", f'{{"team": {entry}}}')
    with pytest.raises(OahError, match=reason):
        build_turn_pricer(load_settings())


@pytest.mark.parametrize("name", ["", " team", "team "])
def test_name_that_no_model_has_is_refused(monkeypatch, name):
    monkeypatch.setenv("OAH_PRICES", f'{{"{name}": 0}}')
    with pytest.raises(OahError, match="invalid model name"):
        build_turn_pricer(load_settings())
