"""Test which sessions count as using a gateway."""

from dataclasses import replace

import pytest

from oah.core.model.providers.provider_rules import ProviderKind, ProviderRules
from oah.core.policy.providers.resolution import resolve_provider, uses_gateway

RULES = ProviderRules(keys=("KEY",), endpoint="BASE", default_url="https://api.maker.test/v1")


@pytest.mark.parametrize(
    ("env", "expected"),
    [
        ({}, False),
        ({"BASE": "https://EU.api.maker.test:443/v1/"}, False),
        ({"BASE": "http://llm.test:4000/v1"}, True),
        ({"BASE": "https://api.maker.test"}, False),
        ({"BASE": "https://not-api.maker.test/v1"}, True),
        ({"BASE": "https://api.maker.test.llm.test/v1"}, True),
        ({"BASE": "http://["}, True),
        ({"BASE": "http://llm.test", "KEY": ""}, False),
        ({"OAH_PROVIDER_ORIGIN": "http://llm.test"}, True),
        ({"BASE": "http://llm.test", "OAH_PROVIDER_ORIGIN": "https://api.maker.test"}, False),
    ],
)
def test_any_other_host_is_a_gateway(env, expected):
    assert uses_gateway(RULES, {"KEY": "a", **env}) is expected


CLOUD = ProviderKind(
    name="cloud",
    selector="USE_CLOUD",
    gateway_selector="SKIP_AUTH",
    keys=("CLOUD_KEY",),
    endpoint="CLOUD_BASE",
    default_url="https://{REGION}.cloud.test",
)
WITH_CLOUD = replace(RULES, kinds=(CLOUD,), headers="HEADERS")


@pytest.mark.parametrize(("value", "switch"), [(" Yes", "1"), ({"secret": "ON"}, "1"), ("0", ""), ("", "")])
def test_selector_needs_a_true_value(value, switch):
    provider = resolve_provider(WITH_CLOUD, {"USE_CLOUD": value})
    assert (provider.switches, provider.headers) == ({"USE_CLOUD": switch}, "HEADERS")
    assert provider.default_url == ("" if switch else RULES.default_url)


@pytest.mark.parametrize(("skips", "keys"), [("", ("CLOUD_KEY",)), ("1", ("CLOUD_KEY", "KEY"))])
def test_gateway_of_a_cloud_also_takes_the_makers_key(skips, keys):
    assert (
        resolve_provider(WITH_CLOUD, {"USE_CLOUD": "1", "SKIP_AUTH": skips, "CLOUD_KEY": "a", "KEY": "b"}).keys == keys
    )


def test_address_in_a_secret_is_unknown():
    assert resolve_provider(RULES, {"BASE": {"secret": "BASE"}}).url == ""


def test_name_decides_the_role_of_an_undeclared_variable():
    provider = resolve_provider(replace(RULES, caller_variables=("A_TOKEN", "A_REGION", "A_MODEL")), {})
    assert (provider.credential_names, provider.destination_names) == (("KEY", "A_TOKEN"), ("BASE", "A_REGION"))
