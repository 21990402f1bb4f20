"""Test where the proxy sends a session's keys, and how long it waits for a provider."""

from datetime import timedelta

import pytest

from oah.core.model.providers.provider_error import ProviderFailure, classify_provider_error
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.policy.providers import proxy_routes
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


@pytest.mark.parametrize(
    ("message", "refusals", "waited", "seconds"),
    [
        ("Try again in 7.5s", 0, 0, 7.5),
        ("Try again in 500ms", 0, 0, 0.5),
        ("Try again in 0s", 2, 0, 0.4),
        ("Try again in 600s", 0, 3_000, 600),
    ],
)
def test_message_can_name_the_wait(message, refusals, waited, seconds):
    failure = ProviderFailure(classify_provider_error(message, status=429), message)
    assert choose_wait(failure, None, refusals=refusals, waited=timedelta(seconds=waited)) == timedelta(seconds=seconds)


@pytest.mark.parametrize("text", [f"{PUBLIC}/v1", "http://[fe80::1]"])
def test_path_or_link_local_address_makes_an_origin_invalid(text):
    with pytest.raises(InvalidRequest) as refused:
        parse_origin(text)
    assert refused.value.code == "invalid_url"


@pytest.mark.parametrize(("url", "origin"), [(f"{GATEWAY}/v1?a", GATEWAY), ("https://u:p@a.test", None), ("", None)])
def test_origin_of_an_address(url, origin):
    assert proxy_routes.find_origin(url) == origin


@pytest.mark.parametrize(("key", "expected"), [("sk-1 a", True), ("", False), ("é", False), ("a\n", False)])
def test_key_must_fit_in_a_header(key, expected):
    assert proxy_routes.is_header_value(key) is expected


@pytest.mark.parametrize(
    ("rules", "env", "expects_key", "named"),
    [
        (RULES, {"KEY": "k"}, False, None),
        (RULES, {}, True, None),
        (RULES, {}, False, "KEY or TOKEN"),
        (ProviderRules(), {}, True, "coder"),
    ],
)
def test_session_without_a_key_cannot_be_metered(rules, env, expects_key, named):
    reason = proxy_routes.explain_unmetered("coder", resolve_provider(rules, env), expects_key=expects_key)
    assert reason is None if named is None else named in reason


@pytest.mark.parametrize(
    ("env", "options", "named"), [({"BASE": "a.test"}, {}, "BASE"), ({}, {"own_settings": "CONFIG"}, "CONFIG")]
)
def test_limit_needs_a_known_address(env, options, named):
    with pytest.raises(AgentError, match=named) as refused:
        route({"KEY": "k", **env}, {}, metered=True, **options)
    assert refused.value.code == "limit_unenforceable"


def test_bound_key_keeps_the_whole_path_of_the_default_address():
    rules = ProviderRules(keys=("KEY",), endpoint="BASE", default_url=f"{PUBLIC}/api/v1")
    assert plan_routes(resolve_provider(rules, {"KEY": "k"}), {"KEY": GATEWAY}, metered=False).model_path == "/api/v1"


@pytest.mark.parametrize(
    ("origins", "env", "added"),
    [
        ({"OTHER": PUBLIC, "KEY": GATEWAY}, {}, {"OAH_PROVIDER_ORIGIN": GATEWAY}),
        ({"KEY": GATEWAY}, {"OAH_PROVIDER_ORIGIN": PUBLIC}, {}),
        ({"OTHER": PUBLIC}, {}, {}),
    ],
)
def test_agent_learns_the_provider_behind_the_proxy(origins, env, added):
    assert proxy_routes.describe_provider(RoutePlan(origins), resolve_provider(RULES, {"KEY": "k"}), env) == added


@pytest.mark.parametrize(
    ("env", "upper", "lower"),
    [
        ({}, "127.0.0.1", "127.0.0.1"),
        ({"no_proxy": "a"}, "a,127.0.0.1", "a,127.0.0.1"),
        ({"NO_PROXY": "*", "no_proxy": "b"}, "*", "b,127.0.0.1"),
    ],
)
def test_each_spelling_of_no_proxy_keeps_its_hosts(env, upper, lower):
    assert exempt_loopback({"HTTPS_PROXY": GATEWAY, **env}) == {"NO_PROXY": upper, "no_proxy": lower}
