"""Follow long turns and long waits of the real programs with default settings."""

import shutil
import signal
from contextlib import closing

import pytest

from oah.core.policy.runs.continuation import NOTICE_START
from oah.testing import processes
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.harnesses.up import Up
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls

pytestmark = [pytest.mark.timeout(1500), pytest.mark.parametrize("agent", ["claude-code-acp", "codex-acp"])]

CALLS = 40
CALL_SECONDS = 4
LOSS_BOUND_SECONDS = 60


def test_forty_calls_survive_a_lost_disk_a_drain_and_a_spot_stop(postgres_server, tmp_path, agent):
    def wait_for_call(number):
        """Return the run's worker once the model has asked for this call."""
        eventually(lambda: number in model.calls, within=600, every=0.2)
        return client.attempts(run_id)[-1]["worker_id"]

    def replace_machine(worker):
        shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name(f"lost-{len(model.calls)}"))
        fleet.restart(worker)

    env = {"PATH": real_agents.path(agent), "OAH_WORKER__PROFILES": f'["{agent}"]', "OAH_LEASE_SECONDS": "30"}
    with (
        fleet_with_separate_disks(postgres_server, env) as fleet,
        closing(NumberedCalls(agent, 1, "git init -q")) as model,
    ):
        client, provider = fleet.client, real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, permissions="all", env=provider)["id"]
        assert client.wait(client.submit(session, "Make a repository.")["id"], timeout=400)["status"] == "completed"
        model.count, model.command = CALLS + 1, f"sleep {CALL_SECONDS}; echo {{n}} > f{{n}}"
        model.calls.clear()
        run_id = client.submit(session, PROMPT)["id"]

        killed = fleet.worker_of(wait_for_call(21))
        fleet.kill(killed)
        before_kill = len(model.calls)
        eventually(lambda: len(model.calls) > before_kill, within=300, every=0.2)
        replace_machine(killed)

        client.drain(drained := wait_for_call(28), deadline_seconds=0, stay=True)
        stopped = fleet.worker_of(wait_for_call(35))
        client.uncordon(drained)
        fleet.kill(stopped, signal.SIGTERM, reap=120)
        replace_machine(stopped)

        run = client.wait(run_id, timeout=600)
        assert (run["error"], client.output(run_id), run["file_warnings"]) == (None, "All written.", [])
        assert [run["diff"][name] for name in ("since_attempt", "files", "insertions")] == [1, CALLS, CALLS]
        assert (run["attempt"], model.user_texts.count(PROMPT), model.user_texts.count(NOTICE_START)) == (4, 1, 3)
    print(model.calls)
    repeated_after_kill = model.calls[before_kill - 1] - model.calls[before_kill]
    assert repeated_after_kill <= LOSS_BOUND_SECONDS / CALL_SECONDS
    assert model.calls[before_kill:] == sorted(model.calls[before_kill:]), "an orderly stop lost a finished call"


def has_worker_process(up):
    commands = (processes.command(each.pid) for each in up.descendants())
    return any("worker run" in command for command in commands)


def test_pool_scales_to_zero_under_a_sleeping_run_and_its_answer_starts_a_worker(short_tmp, agent):
    def wait_for_empty_pool(attempt):
        def is_asleep_alone():
            run = client.run(run_id)
            assert run["error"] is None
            asleep = run["attempt"] == attempt and (run["wait_reason"] or {}).get("asleep")
            return asleep and not has_worker_process(up) and run

        return eventually(is_asleep_alone, within=400, every=1)["question"]["text"]

    env = {"PATH": real_agents.path(agent), "OAH_HOMES_MODE": "archived", "OAH_WORKER__SLEEP_SECONDS": "2"}
    up = Up(short_tmp / "d", "--workers", "0..1", env={**env, "OAH_WORKER__PROFILES": f'["{agent}"]'})
    try:
        up.wait_for("ready: ", within=180)
        with up.client as client, closing(NumberedCalls(agent, 1, "echo seen >> file", escalate=True)) as model:
            session = client.create_session(agent, env=real_agents.environment(agent, model.url, short_tmp))["id"]
            run_id = client.submit(session, PROMPT)["id"]
            assert "echo seen" in wait_for_empty_pool(1)

            model.command = "echo changed >> file"
            client.send_input(run_id, "yes")
            assert "echo changed" in wait_for_empty_pool(2)

            client.send_input(run_id, "yes")
            assert client.wait(run_id, timeout=400)["status"] == "completed"
            assert client.download_file(session, "file") == b"changed\n"
            assert len({each["worker_id"] for each in client.attempts(run_id)}) == 3
    finally:
        up.ctrl_c()
        up.process.wait(120)
