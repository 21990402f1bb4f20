"""Text that is sent during a real agent's long command reaches its model once, whatever ends the attempt."""

import json
import signal
from contextlib import closing

import pytest

from oah.adapters.mock_model import Response
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.timeout(900)

TEXTS = {cause: f"Use the staging database after the {cause}." for cause in ("command", "drain", "kill", "sleep")}


class Plan(NumberedCalls):
    """Answers each request with the next of `responses`, and then ends the turn."""

    def __init__(self, agent):
        super().__init__(agent, 0, "")
        self.responses, self.last_request = [], ""

    def next_planned(self, request):
        if super().next_planned(request) is None:
            return None
        self.last_request = json.dumps(request.body)
        return self.responses.pop(0) if self.responses else Response("Done.")

    def run(self, command, *, asks=False):
        if "codex" not in self.agent:
            return Response(tool="Bash", arguments={"command": command})
        escalation = {"sandbox_permissions": "require_escalated", "justification": "may I?"} if asks else {}
        return Response(tool="exec_command", arguments={"cmd": command, "yield_time_ms": 30_000, **escalation})


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct", "claude-code-acp", "codex-acp"])
def test_text_reaches_the_model_once_after_a_drain_a_killed_worker_and_a_sleep(tmp_path, agent):
    def await_command(number):
        def is_running():
            assert client.run(run)["ended_at"] is None
            return (directory / f"began-{number}").exists()

        eventually(is_running, within=300, every=0.2)

    def steer(cause):
        assert client.steer(session, TEXTS[cause])["delivery"] == "delivered"

    def command(number):
        return model.run(f"touch began-{number}; until [ -e end-{number} ]; do sleep 0.1; done")

    env = {
        "PATH": real_agents.path(real_agents.package_of(agent)),
        "OAH_WORKER__PROFILES": f'["{agent}"]',
        "OAH_WORKER__SLEEP_SECONDS": "2",
    }
    (directory := tmp_path / "project").mkdir()
    with (
        Fleet(tmp_path / "data", workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
        closing(Plan(agent)) as model,
    ):
        client, variables = fleet.client, real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, env=variables, cwd=str(directory), permissions="all")["id"]
        model.responses += map(command, (1, 2, 3))
        run = client.submit(session, PROMPT)["id"]
        await_command(1)
        steer("command")  # The model reads this text, so no later attempt may send it.
        (directory / "end-1").touch()
        await_command(2)
        steer("drain")
        worker = client.run(run)["worker_id"]
        client.drain(worker, deadline_seconds=0, stay=True)
        eventually(lambda: client.attempts(run)[-1]["outcome"] == "released", within=120, every=0.5)
        client.uncordon(worker)
        await_command(3)
        steer("kill")
        fleet.kill(0, signal.SIGKILL, reap=120)
        fleet.restart(0)
        assert client.wait(run, timeout=400)["status"] == "completed"
        assert [model.last_request.count(text) for text in TEXTS.values()] == [1, 1, 1, 0]
        assert list_states(client, session) == ["read"] * 3

        # A program holds the text until its pending response's call has ended, and that call needs an approval.
        session = client.create_session(agent, env=variables)["id"]
        seen = len(model.calls)
        asking = model.run("echo seen >> file", asks=True)
        model.responses += [Response(tool=asking.tool, arguments=asking.arguments, wait=5), asking]
        run = client.submit(session, PROMPT)["id"]
        eventually(lambda: len(model.calls) > seen, within=300, every=0.1)
        steer("sleep")
        eventually(lambda: (client.run(run)["wait_reason"] or {}).get("asleep"), within=300, every=0.5)
        client.send_input(run, "yes")
        finished = client.wait(run, timeout=400)
        assert (finished["status"], finished["attempt"]) == ("completed", 2)
        assert (model.last_request.count(TEXTS["sleep"]), list_states(client, session)) == (1, ["read"])


def list_states(client, session):
    return [each["state"] for run in client.runs(session=session, sort="execution") for each in run["steering"]]
