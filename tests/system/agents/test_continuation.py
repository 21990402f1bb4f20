"""A real agent finishes one turn although its first worker loses its disk and its second is drained."""

import shutil
from contextlib import closing

import pytest

from oah.adapters.mock_model import TOKENS
from oah.adapters.sql.store import open_store
from oah.core.policy.runs.continuation import NOTICE_START
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.checks.saved_home import read_saved_home
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls

pytestmark = pytest.mark.timeout(900)

SECRET = "dummy-secret-in-the-environment"


@pytest.mark.parametrize("agent", ["codex-direct", "codex-acp"])
def test_turn_continues_after_a_lost_disk_and_a_drain(postgres_server, tmp_path, agent):
    def wait_for_checkpoint(call, attempt):
        """Return the run's worker once the model is stalled before a call, and everything earlier is recorded."""

        def is_recorded():
            ended = [step for step in store.runs.list_steps(run_id) if step.kind == "tool" and step.ended_at]
            tokens = store.runs.get_run(run_id, None).report.usage.output_tokens
            if (len(ended), tokens) != (call - 2, (call - 2) * TOKENS):
                return False
            saved = read_saved_home(store, session)
            assert SECRET not in saved
            return f"finished-{call - 1}" in saved and f'"answered": true, "attempt": {attempt}' in saved

        eventually(lambda: call in model.calls, within=300, every=0.1)
        eventually(is_recorded, within=180, every=0.5)
        return client.attempts(run_id)[-1]["worker_id"]

    env = {
        "PATH": real_agents.path(real_agents.package_of(agent)),
        "OAH_WORKER__CHECKPOINT_SECONDS": "2",
        "OAH_WORKER__PROFILES": f'["{agent}"]',
        "OAH_BUS__IN_CONTROLLER": "false",
    }
    with (
        fleet_with_separate_disks(postgres_server, env) as fleet,
        closing(open_store(fleet.plan.env["OAH_DATABASE_URL"])) as store,
        closing(NumberedCalls(agent, 1, "git init -q; echo {n} >> f{n}", stalls=(4, 5))) as model,
    ):
        client, provider = fleet.client, real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, permissions="all", env={**provider, "TOKEN": SECRET})["id"]
        assert client.wait(client.submit(session, "Make a repository.")["id"], timeout=400)["status"] == "completed"
        model.count = 5
        client.upload_file(session, "f2", "uploaded\n")
        run_id = client.submit(session, PROMPT)["id"]

        worker = fleet.worker_of(wait_for_checkpoint(4, attempt=1))
        fleet.kill(worker)
        shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name("lost"))
        survivor = wait_for_checkpoint(5, attempt=2)
        client.drain(survivor, deadline_seconds=0, stay=True)
        eventually(lambda: client.attempts(run_id)[-1]["outcome"] == "released", within=120, every=0.5)
        client.uncordon(survivor)

        run = client.wait(run_id, timeout=400)
        assert (run["error"], client.output(run_id), run["file_warnings"]) == (None, "All written.", [])
        assert model.calls == [1, 2, 2, 3, 4, 4, 5, 5, 6]
        assert (model.user_texts.count(PROMPT), model.user_texts.count(NOTICE_START)) == (1, 2)
        assert [run["diff"][name] for name in ("since_attempt", "files", "insertions", "deletions")] == [1, 4, 4, 0]
        assert run["usage"]["output_tokens"] == 5 * TOKENS
        assert [step["attempt"] for step in client.steps(run_id) if step["kind"] == "tool"] == [1, 1, 2, 3]
        continued = [each["continued_from"] and each["continued_from"]["attempt"] for each in client.attempts(run_id)]
        assert continued == [None, 1, 2]
