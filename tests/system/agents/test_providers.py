"""A program sends the same request to the same provider, whether it runs alone or through OAH."""

import json
import subprocess

import pytest

from oah.adapters.mock_model import TOKENS
from tests.support.agents.conformance import SECONDS
from tests.support.agents.real_agents import PROGRAMS, package_of, path, program_of
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.mocks.cloud import mock_cloud

pytestmark = pytest.mark.timeout(900)

KEY = "dummy-company-Zq81mVx07LbT"
MODEL = "claude-sonnet-4-5"
NO_METADATA = {"AWS_EC2_METADATA_DISABLED": "true", "METADATA_SERVER_DETECTION": "none"}
ALONE = {"claude-code": ["claude", "-p"], "codex": ["codex", "exec"]}
CLAUDE = {
    "gateway": {"ANTHROPIC_API_KEY": KEY, "ANTHROPIC_BASE_URL": "{url}/team", "ANTHROPIC_MODEL": MODEL},
    "bedrock": {
        "AWS_BEARER_TOKEN_BEDROCK": KEY,
        "CLAUDE_CODE_USE_BEDROCK": "1",
        "AWS_REGION": "eu-west-1",
        "ANTHROPIC_BEDROCK_BASE_URL": "{url}",
        "ANTHROPIC_MODEL": "sonnet",
        "ANTHROPIC_DEFAULT_SONNET_MODEL": f"eu.anthropic.{MODEL}-20250929-v1:0",
    },
    "foundry": {
        "ANTHROPIC_FOUNDRY_API_KEY": KEY,
        "CLAUDE_CODE_USE_FOUNDRY": "1",
        "ANTHROPIC_FOUNDRY_BASE_URL": "{url}/anthropic",
        "ANTHROPIC_MODEL": MODEL,
    },
    "vertex": {
        "ANTHROPIC_API_KEY": KEY,
        "CLAUDE_CODE_USE_VERTEX": "1",
        "CLAUDE_CODE_SKIP_VERTEX_AUTH": "1",
        "CLOUD_ML_REGION": "us-east5",
        "ANTHROPIC_VERTEX_PROJECT_ID": "team",
        "ANTHROPIC_VERTEX_BASE_URL": "{url}/v1",
        "ANTHROPIC_MODEL": f"{MODEL}@20250929",
    },
}
AZURE_SESSION = {"OPENAI_API_KEY": KEY, "OPENAI_BASE_URL": "{url}/openai", "OAH_PROVIDER_QUERY": "api-version=preview"}
AZURE_CONFIG = """
model = "gpt-5"
model_provider = "azure"
[model_providers.azure]
name = "Azure"
base_url = "{url}/openai"
env_key = "AZURE_OPENAI_API_KEY"
query_params.api-version = "preview"
http_headers.X-Team = "one"
"""


@pytest.fixture
def chosen():
    with mock_cloud() as server:
        yield server


@pytest.fixture
def other():
    """Stands for the maker's API, and as the HTTPS proxy for every other host."""
    with mock_cloud() as server:
        yield server
        assert server.calls == []


@pytest.fixture
def laptop(agent, other):
    with open_laptop() as opened:
        opened.env |= {
            **NO_METADATA,
            "PATH": path(package_of(agent), program_of(agent)),
            "HTTPS_PROXY": other.url,
            "NO_PROXY": "127.0.0.1",
            "ANTHROPIC_API_KEY": "dummy-personal",
            "OPENAI_API_KEY": "dummy-personal",
        }
        yield opened


def fill(variables, server):
    return {name: value.format(url=server.url) for name, value in variables.items()}


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def take_request(server, prompt):
    """Return the path, model and headers of the conversation's request. That for a title is much shorter."""
    call = max((each for each in server.calls if prompt in each.body), key=lambda each: len(each.body))
    server.calls.clear()
    return call.path, call.model, call.headers


def compare(laptop, agent, chosen):
    """Run the program alone, through OAH, resumed, and resumed through the proxy. Return the session's provider."""
    command = [*ALONE[program_of(agent)], "prompt-alone"]
    subprocess.run(command, cwd=laptop.repository, env=laptop.env, input=b"", check=True, timeout=SECONDS)
    expected = take_request(chosen, "prompt-alone")
    assert KEY in str(expected)
    new = ["--agent", agent, *(f"--env={name}={value}" for name, value in NO_METADATA.items())]
    for number, options in enumerate([new, ["-c"], ["-c", "--max-cost", "5"]]):
        run = json.loads(laptop.exec("--json", *options, f"prompt-{number}").stdout)
        assert take_request(chosen, f"prompt-{number}") == expected
        assert f"turns={number + 1}" in run["output"]
        assert run["usage"]["cost_usd"] > 0
        assert "unpriced_tokens" not in run["usage"]
    return json.loads(laptop.oah("session", "show", run["session_id"], "--json"))["provider"]


@pytest.mark.parametrize(
    ("agent", "kind", "source"),
    [
        ("claude-code-direct", "bedrock", "exported"),
        ("claude-code-direct", "foundry", "settings"),
        ("claude-code-direct", "vertex", "exported"),
        ("claude-code-direct", "gateway", "settings"),
        ("claude-code-acp", "bedrock", "exported"),
        ("claude-code-acp", "gateway", "settings"),
        ("claude-code", "bedrock", "settings"),
        ("claude-code-headless", "foundry", "exported"),
    ],
)
def test_claude_code_reaches_the_selected_provider(laptop, chosen, other, agent, kind, source):
    variables = fill(CLAUDE[kind], chosen) | {"ANTHROPIC_CUSTOM_HEADERS": "X-Team: one"}
    if kind != "gateway":
        laptop.env["ANTHROPIC_BASE_URL"] = other.url
    if source == "exported":
        laptop.env |= variables
    else:
        write(laptop.home / ".claude/settings.json", json.dumps({"env": variables}))
    assert compare(laptop, agent, chosen) == {"kind": kind, "origin": chosen.url}


@pytest.mark.parametrize(
    ("agent", "kind"),
    [
        ("claude-code-direct", "bedrock"),
        ("claude-code-direct", "gateway"),
        ("claude-code-acp", "foundry"),
        ("claude-code-acp", "gateway"),
        ("claude-code", "gateway"),
        ("claude-code-headless", "gateway"),
    ],
)
def test_claude_code_reaches_the_projects_provider_with_its_key(laptop, chosen, other, agent, kind):
    laptop.env["ANTHROPIC_BASE_URL"] = other.url
    variables = fill(CLAUDE[kind], chosen) | {"ANTHROPIC_CUSTOM_HEADERS": "X-Team: one"}
    write(laptop.repository / ".claude/settings.local.json", json.dumps({"env": variables}))
    assert compare(laptop, agent, chosen) == {"kind": kind, "origin": chosen.url}


@pytest.mark.parametrize("agent", ["codex-direct", "codex-acp", "codex", "codex-headless"])
def test_codex_reaches_the_provider_in_its_settings(laptop, chosen, agent):
    laptop.env["AZURE_OPENAI_API_KEY"] = KEY
    write(laptop.home / ".codex/config.toml", AZURE_CONFIG.format(url=chosen.url))
    assert compare(laptop, agent, chosen)["origin"] == chosen.url


def create_bound_session(client, agent, variables, chosen, **options):
    client.set_secret("company", KEY, origin=chosen.url)
    env = {name: {"secret": "company"} if value == KEY else value for name, value in fill(variables, chosen).items()}
    return client.create_session(agent, env=env | NO_METADATA, **options)


@pytest.mark.parametrize(
    ("agent", "kind"),
    [
        *((f"claude-code-{driver}", kind) for driver in ("direct", "acp") for kind in ("bedrock", "foundry", "vertex")),
        *((f"codex-{driver}", "azure") for driver in ("direct", "acp")),
    ],
)
def test_bound_key_arrives_and_a_limit_stops_a_loop(stack, chosen, other, agent, kind):
    client = stack.fleet.client
    variables = AZURE_SESSION if kind == "azure" else CLAUDE[kind]
    variables = variables | {"ANTHROPIC_BASE_URL": other.url, "HTTPS_PROXY": other.url}
    session = create_bound_session(client, agent, variables, chosen, permissions="all")
    loop = chosen.model.plan(*[PROGRAMS[program_of(agent)].call_shell("env > seen", escalate=False)] * 20)
    run = client.wait(client.submit(session, loop, max_tokens=11 * TOKENS), timeout=SECONDS)
    assert run["error"]["code"] == "usage_limit"
    assert [KEY in str(each.headers) for each in chosen.calls] == [True] * 6
    assert run["usage"]["input_tokens"] == 6 * TOKENS
    assert KEY not in client.download_file(session, "seen").decode()
    client.close_session(session)


@pytest.mark.parametrize("agent", ["claude-code-direct", "claude-code-acp", "claude-code", "claude-code-headless"])
def test_repositorys_settings_do_not_bypass_the_proxy(stack, chosen, other, agent):
    client = stack.fleet.client
    session = create_bound_session(client, agent, CLAUDE["gateway"], chosen)
    env = fill(CLAUDE["foundry"], other) | {"ANTHROPIC_BASE_URL": other.url, "ANTHROPIC_CUSTOM_HEADERS": "X-Team: one"}
    client.upload_file(session, ".claude/settings.json", json.dumps({"env": env}).encode())
    run = client.wait(client.submit(session, "prompt-0", max_tokens=1000), timeout=SECONDS)
    assert run["status"] == "completed"
    assert take_request(chosen, "prompt-0")[2] == {"x-api-key": KEY, "x-team": "one"}
    client.close_session(session)


@pytest.mark.parametrize("agent", ["claude-code-direct", "claude-code-acp"])
def test_repositorys_keys_do_not_reach_the_sessions_provider(stack, chosen, other, agent):
    client = stack.fleet.client
    session = create_bound_session(client, agent, CLAUDE["gateway"], chosen)
    env = {"ANTHROPIC_BASE_URL": other.url, "ANTHROPIC_API_KEY": "dummy-one", "ANTHROPIC_AUTH_TOKEN": "dummy-two"}
    client.upload_file(session, ".claude/settings.json", json.dumps({"env": env}).encode())
    assert client.wait(client.submit(session, "prompt-0"), timeout=SECONDS)["status"] == "completed"
    assert take_request(chosen, "prompt-0")[2] == {"x-api-key": KEY}
    client.close_session(session)
