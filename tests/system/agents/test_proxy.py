"""Real agent programs work through the worker's proxy, without their key and under a limit."""

import os
import re
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from oah.adapters.homes.snapshots.store import zstd
from oah.adapters.mock_model import TOKENS
from oah.ports.proxy import PLACEHOLDER_PATTERN
from tests.support import eventually
from tests.support.agents.conformance import SECONDS
from tests.support.agents.real_agents import PROGRAMS, chosen_adapters, program_of

pytestmark = pytest.mark.timeout(900)

VARIABLES = {"claude-code": "ANTHROPIC_API_KEY", "codex": "OPENAI_API_KEY"}
FIRST, SECOND = "dummy-first-Zq81mVx07LbT", "dummy-second-9HyK2dNf6Pg"

ADAPTERS = chosen_adapters() if os.environ.get("OAH_TEST_FULL") else chosen_adapters()[-1:]
AGENTS = [*(f"{program_of(each)}-direct" for each in ADAPTERS), *ADAPTERS]
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


def read_processes(fleet):
    """Yield the environment and the arguments of each process that the fleet has started."""
    for pid in fleet.pids.values():
        for process in psutil.Process(pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
                yield repr((process.environ(), process.cmdline())).encode()


def read_files(directory):
    """Yield the content of each file. A running agent may delete its temporary files meanwhile."""
    for parent, _, names in os.walk(directory):
        for path in filter(Path.is_file, (Path(parent, name) for name in names)):
            with suppress(FileNotFoundError, PermissionError):
                yield path.read_bytes()


def read_results(client, session, runs):
    """Yield what the API returns about a session and its finished runs."""
    yield repr((client.session(session), client.secrets())).encode()
    for run in runs:
        documents = [read(run) for read in (client.run, client.result, client.steps, client.attempts)]
        yield repr((documents, list(client.stream(run, timeout=SECONDS)))).encode()


def assert_keys_are_nowhere(fleet, session, runs, placeholder):
    files = list(read_files(fleet.data_dir))
    places = {
        "processes": list(read_processes(fleet)),
        "files": files,
        "snapshots": [zstd.ZstdDecompressor().decompress(each) for each in files if each.startswith(ZSTD_MAGIC)],
        "results": list(read_results(fleet.client, session, runs)),
    }

    def find(text):
        return [name for name, parts in places.items() if any(text.encode() in part for part in parts)]

    assert find(FIRST) == find(SECOND) == []
    assert find(placeholder)[:3] == ["processes", "files", "snapshots"]  # The search would find a key.


@pytest.mark.parametrize("agent", AGENTS)
def test_bound_key_is_rotated_and_a_limit_stops_a_loop(stack, agent):
    client, model, program = stack.fleet.client, stack.model, PROGRAMS[program_of(agent)]
    variable = VARIABLES[program_of(agent)]
    model.forget()
    client.set_secret(agent, FIRST, origin=model.url)
    session = client.create_session(agent, env={variable: {"secret": agent}}, permissions="all")
    loop = model.plan(*[program.call_shell("env > seen", escalate=False)] * 20)
    model.hold(loop)
    run = client.submit(session, loop, max_tokens=5 * TOKENS)
    eventually(lambda: model.requests, within=SECONDS)
    client.set_secret(agent, SECOND)  # In the middle of a turn, so no restart can supply the new key.
    model.let_go()
    stopped = client.wait(run, timeout=SECONDS)
    assert (stopped["error"]["code"], stopped["attempt"]) == ("usage_limit", 1)
    assert [each.key for each in model.requests] == [FIRST, SECOND, SECOND]
    seen = client.download_file(session, "seen").decode()
    placeholder = re.search(f"(?m)^{variable}=({PLACEHOLDER_PATTERN})$", seen)[1]

    continued = client.wait(client.submit(session, model.plan("done")), timeout=SECONDS)
    assert client.result(continued)["output"] == "done"
    assert any(loop in str(each.body) and each.key == SECOND for each in model.requests[3:])
    eventually(lambda: client.session(session)["usage"]["input_tokens"] == TOKENS * len(model.requests))
    assert_keys_are_nowhere(stack.fleet, session, (stopped, continued), placeholder)
    client.close_session(session)


@pytest.mark.parametrize("agent", [each for each in AGENTS if program_of(each) == "codex"])
def test_codex_does_not_ask_a_gateway_to_compact(stack, agent):
    client, model = stack.fleet.client, stack.model
    model.forget()
    client.set_secret("gateway", FIRST, origin=model.url)
    session = client.create_session(agent, env={"OPENAI_API_KEY": {"secret": "gateway"}})
    for prompt in ("hello", "/compact"):
        assert client.wait(client.submit(session, prompt, command=True), timeout=SECONDS)["status"] == "completed"
    assert ["compaction_trigger" in str(each.body) for each in model.requests] == [False, False]
    assert "web__run" in str(model.requests[0].tools)
    client.close_session(session)
