"""Test circuit breakers with real workers, from the failures to the commands that cure them."""

import json
import logging
import shlex

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.client import Client
from oah.errors import AgentError
from tests.support import eventually
from tests.support.agents.scripted_agent import Agent, Script, failure, hold
from tests.support.harnesses.attempts import AGENT, ENDED
from tests.support.harnesses.breaker_site import ONE_SLOT, advance, await_held, find_problems, queue, start_trial
from tests.support.harnesses.store_driver import RawDatabase

KEY = {"ANTHROPIC_API_KEY": {"secret": "model-key"}}
REJECTED = failure("provider_authentication", error_message="401")


def check_key(turn):
    return None if turn.env["ANTHROPIC_API_KEY"] == "good-dummy-key" else REJECTED


def invoke(site, command, text=None):
    return CliRunner().invoke(oah, shlex.split(command)[1:], env=site.command_env, input=text)


def test_rejected_key_holds_only_its_workspace_until_the_secret_changes(site, caplog):
    caplog.set_level(logging.INFO)
    site.client.create_workspace("shop")
    site.client.set_secret("model-key", "bad-dummy-key", workspace="shop")
    site.client.set_secret("model-key", "good-dummy-key")
    site.agent.default = check_key
    runs = queue(site, 6, workspace="shop", env=KEY)
    site.start_worker(settings=ONE_SLOT)
    held = await_held(site, runs)
    assert held == runs[3:]
    RawDatabase(site.database_url).query("UPDATE breakers SET next_trial_at = next_trial_at + max_delay_us")
    assert site.result(queue(site, 1, env=KEY)[0])["status"] == "completed"
    assert f"run {runs[0]}, attempt 1, failed with provider_authentication" in caplog.text
    assert site.worker.id in invoke(site, f"oah run show {runs[0]}").stdout

    [problem] = find_problems(site.client)
    assert [problem[name] for name in ("kind", "culprit", "workspace", "runs")] == [
        "rejected_key",
        "model-key",
        "shop",
        6,
    ]
    with Client(site.command_env["OAH_API_URL"], site.client.create_key("app", workspace="default")["secret"]) as other:
        assert find_problems(other) == []
    cure, requeue = problem["commands"]
    assert cure in invoke(site, "oah doctor").stdout
    assert "model-key" in invoke(site, "oah top --once").stdout
    assert "3  provider_authentication (workspace shop" in invoke(site, f"{requeue} --dry-run").stderr

    site.client.set_secret("model-key", "good-dummy-key")
    advance(site)
    assert [each["kind"] for each in find_problems(site.client)] == ["rejected_key"]
    assert invoke(site, cure, "good-dummy-key").exit_code == 0
    advance(site)
    assert site.result(held[-1])["status"] == "completed"
    advance(site)
    assert [site.result(run)["status"] for run in held] == ["completed"] * 3
    assert [turn.request.run_id for turn in site.agent.turns[-3:]] == [held[-1], *held[:-1]]
    assert find_problems(site.client) == []


@pytest.mark.parametrize("strategy", ["requeue_running", "fail"])
@pytest.mark.parametrize("backlog", [8, pytest.param(100, marks=pytest.mark.release)])
def test_rejected_key_is_named_and_cured_beside_a_full_peer(site, backlog, strategy):
    site.agent.will(hold)
    site.start_worker(settings=ONE_SLOT)
    queue(site, 1)
    eventually(lambda: site.agent.held)
    RawDatabase(site.database_url).query("UPDATE runs SET started_at = started_at - 3600000000")
    eventually(lambda: [each.busy for each in site.resources.broker.list_recent_workers()] == [1])
    site.client.set_secret("model-key", "bad-dummy-key")
    site.agent.default = check_key
    runs = queue(site, backlog, {"recovery": {"strategy": strategy}}, env=KEY)
    site.start_worker(settings=ONE_SLOT)
    held = await_held(site, runs)
    assert held == runs[3:]
    assert [(each["kind"], each["culprit"]) for each in find_problems(site.client)] == [("rejected_key", "model-key")]
    site.client.set_secret("model-key", "good-dummy-key")
    eventually(lambda: advance(site) or {site.status(run) for run in held} == {"completed"}, within=120, every=0.3)


def test_batch_that_fits_in_the_free_slots_loses_no_more_runs_than_a_larger_one(site):
    site.client.set_secret("model-key", "bad-dummy-key")
    site.agent.default = lambda turn: hold(turn, within=60) or REJECTED
    runs = queue(site, 12, env=KEY)
    site.start_worker(settings={"worker": {"slots": 13}})
    eventually(lambda: len(site.agent.held) == len(runs), within=30)
    for number, turn in enumerate(list(site.agent.held), 1):
        turn.released = True
        eventually(lambda ended=number: sum(bool(site.client.attempts(run)[0]["outcome"]) for run in runs) == ended)
    assert [site.status(run) for run in runs].count("failed") == 3


def test_pause_keeps_the_breaker_its_backlog_and_its_running_trial(site):
    def pause_and_fail(turn):
        site.client.pause("workspace", "default")
        advance(site)
        return REJECTED

    site.client.set_secret("model-key", "bad-dummy-key")
    site.agent.default = check_key
    runs = queue(site, 7, env=KEY)
    site.start_worker(settings=ONE_SLOT)
    held = await_held(site, runs)
    site.agent.will(pause_and_fail)
    start_trial(site)
    eventually(lambda: len(site.agent.turns) == 4 and site.status(held[-1]) not in ("running", "waiting_tool"))
    assert site.status(held[-1]) == "queued"

    site.client.set_secret("model-key", "other-bad-dummy-key")
    RawDatabase(site.database_url).query("UPDATE breakers SET failed_at = failed_at - max_delay_us")
    advance(site)
    assert [each["kind"] for each in find_problems(site.client)] == ["rejected_key"]
    site.client.resume("workspace", "default")
    assert await_held(site, held) == held
    site.client.set_secret("model-key", "good-dummy-key")
    eventually(lambda: advance(site) or {site.status(run) for run in held} == {"completed"}, within=30)


def test_pausing_a_mistyped_pool_warns(site):
    site.start_worker()
    assert "pool 'defualt' has no worker" in invoke(site, "oah pause pool defualt").stderr
    eventually(lambda: "warning" not in invoke(site, "oah pause pool default").stderr)


@pytest.mark.parametrize(
    ("options", "action", "status"),
    [
        ({}, REJECTED, "queued"),
        ({}, ["true", REJECTED], "failed"),
        ({"recovery": {"strategy": "fail"}}, REJECTED, "failed"),
    ],
    ids=["without effects", "after a tool call", "at most once"],
)
def test_failed_trial_returns_only_if_its_input_may_be_repeated(site, options, action, status):
    site.agent.default = REJECTED
    runs = queue(site, 6, options)
    site.start_worker(settings=ONE_SLOT)
    *rest, trial = await_held(site, runs)
    site.agent.will(action)
    start_trial(site)
    await_held(site, [trial])
    found = site.client.run(trial)
    assert (found["status"], found["attempt"], found["failed_attempts"]) == (status, 1, int(status == "failed"))
    site.agent.default = []
    assert invoke(site, find_problems(site.client)[0]["commands"][0]).exit_code == 0
    advance(site)
    assert {site.result(run)["status"] for run in (rest if status == "failed" else [trial, *rest])} == {"completed"}


def test_first_tool_call_of_a_long_trial_closes_the_breaker(site):
    site.agent.default = failure("provider_unavailable")
    runs = queue(site, 5)
    site.start_worker(settings=ONE_SLOT)
    other, trial = await_held(site, runs)
    assert find_problems(site.client)[0]["kind"] == "provider_outage"
    site.agent.default = []
    site.agent.will(["true", hold])
    start_trial(site)
    site.await_steps(trial)
    assert site.client.run(trial)["progress_at"] > site.client.run(trial)["started_at"]
    advance(site)
    site.start_worker()
    assert site.result(other)["status"] == "completed"


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        ("Permission denied (publickey).", "repository_credential"),
        ("Host key verification failed.", "repository_outage"),
    ],
)
@pytest.mark.parametrize("backlog", [5, pytest.param(100, marks=pytest.mark.release)])
def test_refused_clones_wait_for_a_successful_trial(site, message, kind, backlog):
    ssh = site.root / "bin/ssh"
    working = ssh.read_text()
    ssh.write_text(f"#!/bin/sh\necho '{message}' >&2; exit 255")
    runs = queue(site, backlog, {"recovery": {"strategy": "fail"}}, repository=site.repository())
    site.start_worker(settings=ONE_SLOT)
    held = await_held(site, runs)
    assert find_problems(site.client)[0]["kind"] == kind
    start_trial(site)
    assert await_held(site, held) == runs[3:]
    ssh.write_text(working)
    start_trial(site)
    assert site.result(held[-2])["status"] == "completed"
    advance(site)
    assert {site.result(run)["status"] for run in runs[3:]} == {"completed"}


@pytest.mark.parametrize(
    ("settings", "actions"),
    [
        ({}, [failure("exit_nonzero")] * 5),
        ({}, [failure("provider_error")] * 5),
        ({}, [REJECTED, REJECTED, [], REJECTED]),
        ({"breaker_seconds": 0}, [REJECTED] * 5),
    ],
    ids=["own failures", "refused requests", "a success between", "turned off"],
)
def test_no_breaker_opens(site, settings, actions):
    site.agent.will(*actions)
    runs = queue(site, len(actions))
    site.start_worker(settings=ONE_SLOT | settings)
    assert await_held(site, runs) == []
    assert not site.store.problems.read_facts(None).breakers


def test_pool_of_refused_requests_is_a_problem_with_a_requeue_command(site):
    site.agent.default = failure("provider_error")
    runs = queue(site, 6)
    site.start_worker(settings=ONE_SLOT)
    assert await_held(site, runs) == []
    [problem] = find_problems(site.client)
    assert (problem["kind"], problem["cause"]) == ("failing_pool", "provider_error")
    assert json.loads(invoke(site, f"{problem['commands'][0]} --dry-run --json").stdout)["total"] == 6


class Installation(Script):
    """A worker's own copy of the program, which exits at once while it has a `fault`."""

    def __init__(self):
        super().__init__(Agent)
        self.fault = "exit status 127"

    def open(self, spec):
        if self.fault or "BAD_FLAG" in spec.env:
            raise AgentError("the program exited", code="program_not_found")
        return super().open(spec)


def start_pair(site, **options):
    """Start a healthy worker that claims nothing yet, and a broken one."""
    peer = site.start_worker()
    peer.broker.broken |= {"claim", "wait"}
    program = Installation()
    worker = site.start_worker(agents=program, find_start_fault=lambda *_: program.fault, **options)
    eventually(lambda: len(site.resources.broker.list_recent_workers()) == 2)
    return peer, worker, program


def test_broken_worker_leaves_its_runs_to_a_peer_until_it_is_repaired(site):
    peer, worker, program = start_pair(site)
    runs = queue(site, 5, {"recovery": {"strategy": "fail"}})
    eventually(lambda: site.client.worker(worker.id)["withdrawn"] == {AGENT: program.fault})
    peer.broker.on()
    assert {(site.result(run)["status"], site.client.run(run)["failed_attempts"]) for run in runs} == {("completed", 0)}
    [problem] = find_problems(site.client)
    assert (problem["kind"], problem["culprit"]) == ("broken_worker", worker.context.name)
    program.fault = None
    assert invoke(site, problem["commands"][0]).exit_code == 0
    peer.stop()
    assert site.run()["status"] == "completed"


def test_last_worker_fails_its_runs_instead_of_leaving_them_queued(site):
    peer, worker, _ = start_pair(site)
    [run] = queue(site, 1)
    eventually(lambda: site.client.worker(worker.id)["withdrawn"])
    site.client.cordon(peer.id)
    eventually(lambda: any(each.cordoned for each in site.resources.broker.list_recent_workers()))
    eventually(
        lambda: worker.skip(5) or AGENT in [lane.profile for lane in worker.context.serving.served_lanes], every=0.3
    )
    assert site.result(run)["code"] == "program_not_found"


def test_sessions_with_bad_settings_do_not_withdraw_a_worker(site):
    peer, worker, program = start_pair(site)
    program.fault = None
    site.agent.default = failure("program_not_found")
    runs = queue(site, 4, env={"BAD_FLAG": "1"})
    eventually(lambda: worker.context.avoided.claims)
    peer.broker.on()
    assert {site.result(run)["code"] for run in runs} == {"program_not_found"}
    assert "broken_worker" not in [each["kind"] for each in find_problems(site.client)]
    assert not site.client.worker(worker.id)["withdrawn"]


@pytest.mark.parametrize("code", ["provider_unavailable", "agent_not_ready"])
def test_worker_that_alone_fails_a_workspace_leaves_it_to_a_peer_and_is_named(site, code):
    peer, worker, program = start_pair(site, settings=ONE_SLOT)
    program.fault = None
    program.default = failure(code)
    runs = queue(site, 8)
    eventually(lambda: worker.context.avoided.claims)
    assert "broken_worker" not in [each["kind"] for each in find_problems(site.client)]

    program.default = []
    site.client.create_workspace("shop")
    assert site.result(queue(site, 1, workspace="shop")[0])["status"] == "completed"
    program.default = failure(code)
    peer.broker.on()
    eventually(lambda: advance(site) or all(site.status(run) in ENDED for run in runs), within=30)
    assert [site.result(run)["code"] for run in runs] == [code] * 2 + [None] * 6

    peer.broker.broken |= {"claim", "wait"}
    waiting = queue(site, 3)

    def is_blamed():
        """Until a trial fails, a peer whose last report shows no free slot gives the problem `long_waits`."""
        start_trial(site)
        return "broken_worker" in [each["kind"] for each in find_problems(site.client)]

    eventually(is_blamed, every=0.5)
    [problem] = find_problems(site.client)
    assert (problem["kind"], problem["culprit"], problem["cause"]) == ("broken_worker", worker.context.name, code)

    program.default = []
    cure, requeue = problem["commands"]
    assert json.loads(invoke(site, f"{requeue} --dry-run --json").stdout)["total"] >= 2
    assert invoke(site, cure).exit_code == 0
    assert {site.result(run)["status"] for run in waiting} == {"completed"}
    assert find_problems(site.client) == []


def test_run_without_a_model_reports_its_success_only_after_a_failure(site, caplog):
    site.open_session("shell")
    worker = site.start_worker()
    worker.store.broken.add("record_success")
    assert (site.run()["status"], "cannot update the circuit breakers" in caplog.text) == ("completed", False)
    worker.store.broken.clear()
    site.agent.will(*[failure("agent_not_ready")] * 2)
    assert [site.run()["code"] for _ in range(3)] == ["agent_not_ready", "agent_not_ready", None]
    assert RawDatabase(site.database_url).query("SELECT id FROM breakers") == []


def test_broken_single_use_worker_is_spent_and_its_run_moves(site):
    peer, worker, _ = start_pair(site, settings={"worker": {"single_use": True}})
    [run] = queue(site, 1)
    eventually(lambda: worker.context.serving.use == "spent")
    peer.broker.on()
    assert site.result(run)["status"] == "completed"


@pytest.mark.parametrize("count", [1, 2])
def test_hung_runs_can_be_requeued_right_after_a_waiting_cancel(site, count):
    site.agent.will(*[hold] * count)
    runs = queue(site, count)
    site.start_worker()
    eventually(lambda: len(site.agent.held) == count)
    for command in ("oah run cancel --force --wait", "oah requeue"):
        assert invoke(site, f"{command} {' '.join(runs)}").exit_code == 0
    assert {site.result(run)["status"] for run in runs} == {"completed"}


@pytest.mark.release
@pytest.mark.expensive
def test_doctor_gives_a_pause_no_error_and_an_unserved_pool_one_cause(site):
    def list_findings(command):
        """This deployment has no leader, and its API never reports that it is ready."""
        lines = (
            line for line in invoke(site, command).stdout.splitlines() if line.split()[1] not in ("leader", "ready")
        )
        return [line for line in lines if "gpu" in line or line.startswith("error")]

    site.client.pause("pool", "gpu")
    queue(site, 1, pool="gpu")
    eventually(lambda: site.client.diagnosis()["unserved_lanes"])
    assert (list_findings("oah doctor"), find_problems(site.client)) == ([], [])

    site.client.resume("pool", "gpu")
    [problem] = eventually(lambda: find_problems(site.client))
    [line] = list_findings("oah doctor")
    assert line.split()[:2] == ["error", "stuck_lanes"]
    assert problem["summary"] in line and problem["commands"][0] in line
    assert problem["summary"] in " ".join(invoke(site, "oah top --once").stdout.split())
    findings = json.loads(invoke(site, "oah doctor --json").stdout)["findings"]
    levels = {each["check"]: each["level"] for each in findings if "gpu" in each["message"]}
    assert levels == {"stuck_lanes": "error", "workers": "error", "no_workers": "warning", "queue": "warning"}
