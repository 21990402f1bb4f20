"""A real agent's run sleeps without a worker, and its approval covers only the call that the person saw."""

import os
import signal
from contextlib import closing

import pytest

from oah.adapters.mock_model import Response, mock_model
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.agents.conformance import find_plan_file
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.timeout(900)

AGENTS = ("claude-code-acp", "codex-acp", "claude-code-direct", "codex-direct")
FULL_CASES = [(agent, ["seen", "changed"]) for agent in AGENTS]
CASES = FULL_CASES if os.environ.get("OAH_TEST_FULL") else [(agent, ["seen"]) for agent in AGENTS[::2]]


@pytest.mark.parametrize(("agent", "words"), CASES)
def test_answer_wakes_a_run_on_a_new_worker_and_a_changed_call_is_asked_again(tmp_path, agent, words):
    """Each further word changes the call after its approval, which costs one more start of the program."""

    def wait_for_sleep(attempt):
        def is_asleep():
            run = client.run(run_id)
            assert run["error"] is None
            return run["attempt"] == attempt and (run["wait_reason"] or {}).get("asleep") and run

        return eventually(is_asleep, within=300, every=0.5)["question"]["text"]

    env = {
        "PATH": real_agents.path(real_agents.package_of(agent)),
        "OAH_WORKER__PROFILES": f'["{agent}"]',
        "OAH_WORKER__SLEEP_SECONDS": "2",
    }
    with (
        Fleet(tmp_path / "data", workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
        closing(NumberedCalls(agent, 1, "echo seen >> file", escalate=True)) as model,
    ):
        client = fleet.client
        session = client.create_session(agent, env=real_agents.environment(agent, model.url, tmp_path))["id"]
        run_id = client.submit(session, PROMPT)["id"]
        assert "echo seen" in wait_for_sleep(1)

        for attempt, word in enumerate(words[1:], start=2):
            model.command = f"echo {word} >> file"
            client.send_input(run_id, "yes")
            assert f"echo {word}" in wait_for_sleep(attempt)

        fleet.kill(0, signal.SIGTERM, reap=120)
        client.send_input(run_id, "yes")
        fleet.restart(0)
        run = client.wait(run_id, timeout=400)
        assert (run["status"], run["attempt"]) == ("completed", len(words) + 1)
        assert client.download_file(session, "file").decode() == f"{words[-1]}\n"
        assert (model.calls, model.user_texts.count(PROMPT)) == ([1] * run["attempt"] + [2], 1)


@pytest.mark.parametrize("agent", ["claude-code-acp", "claude-code-direct"])
def test_plan_mode_and_the_approval_of_its_plan_survive_a_sleep_and_a_move(postgres_server, tmp_path, agent):
    env = {"PATH": real_agents.path(real_agents.package_of(agent)), "OAH_WORKER__PROFILES": f'["{agent}"]'}
    with fleet_with_separate_disks(postgres_server, env) as fleet, mock_model() as model:
        client = fleet.client
        variables = real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, env=variables, permissions="edit")["id"]
        write = Response(tool="Write", arguments={"file_path": "a.txt", "content": "a"})
        client.wait(client.submit(session, model.plan(Response(tool="EnterPlanMode"), "Planning.")), timeout=300)
        path = find_plan_file(model, session)
        plan = Response(tool="Write", arguments={"file_path": path, "content": "Add a file."})
        prompt = model.plan(plan, *[Response(tool="ExitPlanMode")] * 2, write, "Done.")
        run_id = client.submit(session, prompt)["id"]
        eventually(lambda: client.run(run_id)["question"], within=300, every=0.5)

        client.drain(first := client.run(run_id)["worker_id"])
        eventually(lambda: client.run(run_id)["wait_reason"].get("asleep"), within=120, every=0.5)
        client.send_input(run_id, "yes")

        def next_question():
            run = client.run(run_id)
            assert run["ended_at"] is None
            return run["attempt"] == 2 and run["question"] and not run["question"]["answered"] and run

        run = eventually(next_question, within=300, every=0.5)
        assert (run["worker_id"] != first, "a.txt" in run["question"]["text"]) == (True, True), run["question"]
        assert "not in plan mode" not in str([each.body for each in model.requests])
