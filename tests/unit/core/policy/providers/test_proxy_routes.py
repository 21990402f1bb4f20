"""Test where the proxy sends a session's keys, and how long it waits for a provider."""

from datetime import timedelta

import pytest

from oah.core.model.provider_error import ProviderFailure, classify_provider_error
from oah.core.model.provider_rules import ProviderRules
from oah.core.policy.providers.proxy_routes import RoutePlan, exempt_loopback, parse_origin, plan_routes
from oah.core.policy.providers.resolution import resolve_provider
from oah.core.policy.providers.waits import choose_wait
from oah.errors import AgentError, InvalidRequest

PUBLIC, GATEWAY = "https://provider.test", "http://gateway.test:8080"
RULES = ProviderRules(keys=("KEY", "TOKEN"), endpoint="BASE", default_url=f"{PUBLIC}/v1")


def route(env, bound, **options):
    return plan_routes(resolve_provider(RULES, env | bound), bound, **options)


def test_origin_is_normalized():
    assert parse_origin(" HTTPS://Provider.Test:443/ ") == PUBLIC
    assert parse_origin("http://[::1]:81") == "http://[::1]:81"


@pytest.mark.parametrize(
    "text",
    ["", "provider.test", f"{PUBLIC}/v1", f"{PUBLIC}?a", "https://u:p@a.test", "ftp://a.test", "http://[fe80::1]"],
)
def test_invalid_origin_is_refused(text):
    with pytest.raises(InvalidRequest):
        parse_origin(text)


@pytest.mark.parametrize(
    ("env", "bound", "metered", "plan"),
    [
        ({"KEY": "k"}, {}, False, RoutePlan({})),
        ({"KEY": "k"}, {"OTHER": GATEWAY}, False, RoutePlan({"OTHER": GATEWAY})),
        ({"KEY": "k"}, {}, True, RoutePlan({"KEY": PUBLIC}, "/v1")),
        ({"TOKEN": "t"}, {"KEY": GATEWAY}, False, RoutePlan({"KEY": GATEWAY, "TOKEN": GATEWAY}, "/v1")),
        ({"BASE": f"{GATEWAY}/team/"}, {"KEY": GATEWAY}, False, RoutePlan({"KEY": GATEWAY}, "/team")),
        ({"KEY": "k", "BASE": GATEWAY}, {}, True, RoutePlan({"KEY": GATEWAY}, "")),
    ],
)
def test_routes(env, bound, metered, plan):
    assert route(env, bound, metered=metered) == plan


@pytest.mark.parametrize(
    ("env", "bound", "code"),
    [
        ({"BASE": "http://provider.test"}, {"KEY": PUBLIC}, "origin_mismatch"),
        ({"BASE": f"{PUBLIC}@other.test"}, {"KEY": PUBLIC}, "origin_mismatch"),
        ({}, {"KEY": PUBLIC, "TOKEN": GATEWAY}, "origin_mismatch"),
        ({"KEY": ""}, {}, "limit_unenforceable"),
    ],
)
def test_unsafe_route_is_refused(env, bound, code):
    with pytest.raises(AgentError) as refused:
        route(env, bound, metered=True)
    assert refused.value.code == code


def test_own_settings_need_an_explicit_endpoint():
    with pytest.raises(AgentError, match="another provider"):
        route({"KEY": "k"}, {}, metered=True, own_settings="CONFIG")
    assert route({"KEY": "k", "BASE": GATEWAY}, {}, metered=True, own_settings="CONFIG").origins == {"KEY": GATEWAY}


def test_loopback_joins_the_sessions_exemptions():
    assert exempt_loopback({"NO_PROXY": "a"}) == {}
    assert set(exempt_loopback({"http_proxy": GATEWAY, "NO_PROXY": "a"}).values()) == {"a,127.0.0.1"}


@pytest.mark.parametrize(
    ("message", "stated", "refusals", "waited", "expected"),
    [
        ("slow down", 200, 0, 0, 200),
        ("slow down", None, 3, 0, 8),
        ("slow down", None, 5_000, 0, 60),
        ("slow down", 0, 20, 0, 5),
        ("slow down", 200, 0, 3_500, None),
        ("insufficient_quota", 1, 0, 0, None),
        ("Request too large for this model", 1, 0, 0, None),
    ],
)
def test_wait_after_a_429(message, stated, refusals, waited, expected):
    stated = None if stated is None else timedelta(seconds=stated)
    failure = ProviderFailure(classify_provider_error(message, status=429), message)
    wait = choose_wait(failure, stated, refusals=refusals, waited=timedelta(seconds=waited))
    assert (wait and wait.total_seconds()) == expected
