"""A real agent's run sleeps without a worker, and its approval covers only the call that the person saw."""

import signal
from contextlib import closing

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually, real_agents
from tests.support.numbered_calls import PROMPT, NumberedCalls
from tests.support.warm import warm

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-acp"


def test_answer_wakes_a_run_on_a_new_worker_and_a_changed_call_is_asked_again(tmp_path):
    def wait_for_sleep(attempt):
        def is_asleep():
            run = client.run(run_id)
            assert run["error"] is None
            return run["attempt"] == attempt and (run["wait_reason"] or {}).get("asleep") and run

        return eventually(is_asleep, within=300, every=0.5)["question"]["text"]

    env = {"PATH": real_agents.path(AGENT), "OAH_WORKER__PROFILES": f'["{AGENT}"]', "OAH_WORKER__SLEEP_SECONDS": "2"}
    with (
        Fleet(tmp_path / "data", workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
        closing(NumberedCalls(AGENT, 1, "echo seen >> file")) as model,
    ):
        client = fleet.client
        session = client.create_session(AGENT, env=real_agents.environment(AGENT, model.url, tmp_path))["id"]
        run_id = client.submit(session, PROMPT)["id"]
        assert "echo seen" in wait_for_sleep(1)

        model.command = "echo changed >> file"
        client.send_input(run_id, "yes")
        assert "echo changed" in wait_for_sleep(2)

        fleet.kill(0, signal.SIGTERM, reap=120)
        client.send_input(run_id, "yes")
        fleet.restart(0)
        run = client.wait(run_id, timeout=400)
        assert (run["status"], run["attempt"], client.download_file(session, "file")) == ("completed", 3, b"changed\n")
        assert (model.calls, model.user_texts.count(PROMPT)) == ([1, 1, 1, 2], 1)
