"""Real agent programs work through the worker's proxy, without their key and under a limit."""

import pytest

from tests.support import eventually
from tests.support.conformance import SECONDS
from tests.support.mock_llm import TOKENS
from tests.support.real_agents import PROGRAMS, chosen_adapters, program_of

pytestmark = pytest.mark.timeout(900)

VARIABLES = {"claude-code-acp": "ANTHROPIC_API_KEY", "codex-acp": "OPENAI_API_KEY"}
FIRST, SECOND = "dummy-first-Zq81mVx07LbT", "dummy-second-9HyK2dNf6Pg"


@pytest.mark.parametrize("agent", chosen_adapters()[-1:])  # One program keeps the suite short.
def test_bound_key_is_rotated_and_a_limit_stops_a_loop(stack, agent):
    client, model, program = stack.fleet.client, stack.model, PROGRAMS[program_of(agent)]
    model.forget()
    client.set_secret(agent, FIRST, origin=model.url)
    session = client.create_session(agent, env={VARIABLES[agent]: {"secret": agent}}, permissions="all")
    loop = model.plan(*[program.call_shell("env > seen", escalate=False)] * 20)
    stopped = client.wait(client.submit(session, loop, max_tokens=5 * TOKENS), timeout=SECONDS)
    assert stopped["error"]["code"] == "usage_limit"
    assert len(model.requests) == 3
    seen = client.download_file(session, "seen").decode()
    assert (f"{VARIABLES[agent]}=oah-" in seen, FIRST in seen) == (True, False)

    client.set_secret(agent, SECOND)
    assert client.execute(model.plan("done"), session=session, timeout=SECONDS)["output"] == "done"
    assert (model.requests[0].key, model.requests[-1].key) == (FIRST, SECOND)
    assert any(loop in str(each.body) for each in model.requests if each.key == SECOND)
    eventually(lambda: client.session(session)["usage"]["input_tokens"] == TOKENS * len(model.requests))
    client.close_session(session)
