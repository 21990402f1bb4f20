"""Real agent programs work through a real LiteLLM gateway, and OAH counts what the gateway charges."""

import json
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.mock_model import TOKENS
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents.conformance import SECONDS
from tests.support.agents.real_agents import ACP_ADAPTERS, path
from tests.support.mocks.cloud import mock_cloud
from tests.support.plugins.warm import warm
from tests.support.servers.litellm_gateway import KEY, litellm_gateway

pytestmark = pytest.mark.timeout(1800)

CLAUDE = "claude-opus-4-5"
GPT = "gpt-5.6-luna"
FULL_CONTEXT = 990_000


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="oah-g-", ignore_cleanup_errors=True) as name, mock_cloud() as cloud:
        claude = {"model": f"anthropic/{CLAUDE}", "api_base": cloud.url, "api_key": "dummy"}
        models = {
            "team-big": claude,
            "team-spent": claude | {"max_budget": 0.000001, "budget_duration": "30d"},
            GPT: {"model": f"openai/{GPT}", "api_base": f"{cloud.url}/v1", "api_key": "dummy"},
        }
        env = {"OAH_WORKER__PATH": path(*ACP_ADAPTERS), "OAH_PRICES": json.dumps({"team-big": CLAUDE})}
        with (
            litellm_gateway(Path(name), models) as gateway,
            Fleet(Path(name, "d"), workers=1, lease_seconds=30, env=env, ready_within=SECONDS, starter=warm()) as fleet,
        ):
            fleet.client.set_secret("gateway", KEY, origin=gateway.url)
            yield SimpleNamespace(client=fleet.client, gateway=gateway, cloud=cloud)


def create_session(site, agent, model, *, key=None, **env):
    maker, suffix = ("OPENAI", "/v1") if agent == "codex-acp" else ("ANTHROPIC", "")
    env |= {f"{maker}_API_KEY": key or {"secret": "gateway"}, f"{maker}_BASE_URL": site.gateway.url + suffix}
    return site.client.create_session(agent, model=model, env=env)


def ask(site, session, prompt, **limits):
    return site.client.wait(site.client.submit(session, prompt, **limits), timeout=SECONDS)


def list_charges(site):
    """Wait until the gateway has charged each request that reached the model."""
    count = len(site.cloud.model.requests)
    eventually(lambda: len(site.gateway.charges()) == count)
    return site.gateway.charges()


def assert_usage_equals(site, session, charges):
    usage = site.client.session(session)["usage"]
    totals = [sum(column) for column in zip(*charges, strict=True)]
    assert [usage["input_tokens"], usage["output_tokens"], usage["cost_usd"]] == pytest.approx(totals)
    assert "unpriced_tokens" not in usage


@pytest.mark.parametrize("agent", ACP_ADAPTERS)
def test_agent_outlives_a_full_context_and_an_alias_has_the_gateways_cost(site, agent):
    earlier = len(list_charges(site))
    session = create_session(site, agent, "team-big")
    first = ask(site, session, site.cloud.model.plan("an early reply"))
    assert site.client.result(first)["output"] == "an early reply"
    for tokens in (TOKENS, FULL_CONTEXT, TOKENS, TOKENS):
        site.cloud.input_tokens = tokens
        assert ask(site, session, "continue", max_cost_usd=100)["error"] is None
    assert "an early reply" not in site.cloud.calls[-1].body  # A summary has replaced it.
    assert_usage_equals(site, session, list_charges(site)[earlier:])
    site.client.close_session(session)


@pytest.mark.parametrize("key", [None, KEY], ids=["proxy", "direct"])
def test_service_tier_has_the_gateways_cost(site, key):
    earlier = len(list_charges(site))
    session = create_session(site, "codex-acp", GPT, key=key, CODEX_CONFIG='{"service_tier": "fast"}')
    for _ in range(2):
        assert ask(site, session, "hello")["error"] is None
        assert json.loads(site.cloud.calls[-1].body)["service_tier"] == "priority"
    assert_usage_equals(site, session, list_charges(site)[earlier:])
    site.client.close_session(session)


@pytest.mark.parametrize("agent", ACP_ADAPTERS)
def test_exhausted_model_fails_and_holds_no_other(site, agent):
    spent = create_session(site, agent, "team-spent")
    error = eventually(lambda: ask(site, spent, "hello")["error"], within=SECONDS)
    assert error["code"] == "provider_quota"
    assert "budget" in error["message"]
    healthy = create_session(site, agent, "team-big")
    run = site.client.submit(healthy, "hello")

    reasons = []

    def is_completed():
        current = site.client.run(run)
        reasons.append(current["wait_reason"])
        return current["status"] == "completed"

    eventually(is_completed, within=SECONDS)
    assert "provider_rate_limit" not in str(reasons)
    for session in (spent, healthy):
        site.client.close_session(session)
