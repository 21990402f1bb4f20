"""A real agent's run sleeps without a worker, and its approval covers only the call that the person saw."""

import os
import signal
from contextlib import closing

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually, real_agents
from tests.support.numbered_calls import PROMPT, NumberedCalls
from tests.support.warm import warm

pytestmark = pytest.mark.timeout(900)

FULL_CASES = [(agent, ["seen", "changed"]) for agent in ("claude-code-acp", "codex-acp")]
CASES = FULL_CASES if os.environ.get("OAH_TEST_FULL") else [("claude-code-acp", ["seen"])]


@pytest.mark.parametrize(("agent", "words"), CASES)
def test_answer_wakes_a_run_on_a_new_worker_and_a_changed_call_is_asked_again(tmp_path, agent, words):
    """Each further word changes the call after its approval, which costs one more start of the program."""

    def wait_for_sleep(attempt):
        def is_asleep():
            run = client.run(run_id)
            assert run["error"] is None
            return run["attempt"] == attempt and (run["wait_reason"] or {}).get("asleep") and run

        return eventually(is_asleep, within=300, every=0.5)["question"]["text"]

    env = {"PATH": real_agents.path(agent), "OAH_WORKER__PROFILES": f'["{agent}"]', "OAH_WORKER__SLEEP_SECONDS": "2"}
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
