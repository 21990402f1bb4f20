"""Test which sessions count as using a gateway."""

import pytest

from oah.core.model.provider_rules import ProviderRules
from oah.core.policy.providers.resolution import uses_gateway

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
