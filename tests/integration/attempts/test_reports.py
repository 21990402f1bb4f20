"""Test what an attempt checks before it starts, and what it records about its agent."""

import re
from dataclasses import replace
from datetime import timedelta

import pytest
from sqlalchemy import update

from oah.adapters.sql.schema.runs import runs
from oah.core.model.fleet.resources import ResourceLimits
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.run import RunError
from oah.core.model.runs.step import StepKind, StepReport
from oah.core.model.storage.checkpoint import TurnProgress
from oah.ports.hooks import HookResult
from oah.ports.resources import AttemptMeter
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, QUESTION, failure
from tests.support.mocks.worker_doubles import Scripted

pytestmark = pytest.mark.expensive


def test_hooks_surround_each_attempt_and_a_retry_sends_the_prompt_again(site):
    calls = []

    def call(hook, facts, *, stop):
        calls.append((facts["hook_when"], len(site.agent.programs)))
        return HookResult(None, "", timedelta(0))

    hook = {"name": "log", "when": ["before_run", "after_run"], "command": ["true"]}
    site.start_worker(settings={"hooks": [hook]}, hook_caller=Scripted(call=[call]))
    site.agent.will(["echo > made", failure("agent_exited")])
    result = site.run(max_retries=1, retry={"on": ["agent_exited"], "initial_seconds": 0.01})
    assert (result["status"], site.agent.texts, site.agent.turns[1].files) == ("completed", ["Work."] * 2, {"made"})
    eventually(lambda: len(calls) == 4)
    assert [started for when, started in calls if when == "before_run"] == [0, 1]


def test_run_that_starts_too_late_gets_no_agent(site):
    assert (site.run(start_timeout=0.001)["code"], site.agent.programs) == ("start_timeout", [])


def test_worker_without_room_for_warm_agents_closes_each_one(site):
    site.start_worker(rules={"parked": 0})
    site.run()
    assert site.agent.programs[0].closes


@pytest.mark.parametrize("action", ["ask", "deny"])
def test_new_pattern_reaches_the_agent(site, action):
    site.run()
    site.client.update_workspace("default", answers=[{"action": action, "name": "no-rm", "matches": "rm"}])
    site.worker.skip(6)
    site.run()
    assert [[rule.pattern for rule in turn.spec.call_rules] for turn in site.agent.turns] == [[], ["rm"]]


def test_secret_is_hidden_in_steps_questions_warnings_and_errors(site):
    def leak(turn):
        turn.control.on_step(StepReport("1", StepKind.TOOL, "a-password", data={"input": "a-password"}))
        return replace(ASK, question=replace(QUESTION, text="a-password"))

    site.client.set_secret("DB", "a-password")
    site.open_session(env={"DB": {"secret": "DB"}})
    site.agent.will(leak, failure("agent_exited", error_message="a-password", warnings=("a-password",)))
    site.agent.openings += [None, OSError("a-password")]
    run = site.submit()
    site.answer(run, "1")
    results = [site.result(run), site.run()]
    steps = list(site.client.steps(run))
    assert [each["code"] for each in results] == ["agent_exited", "agent_error"]
    assert [step["outcome"] for step in steps if step["kind"] == "tool"] == ["abandoned"]
    assert "a-password" not in f"{results} {steps}"


def test_refused_connection_warns_the_run_in_which_it_happened(site):
    site.open_session(allowed_hosts=[])
    site.agent.will([], lambda turn: turn.spec.network.record_refusal("b.test", 443, "not listed"))
    assert [site.run()["warnings"] for _ in range(3)] == [[], ["refused a connection to b.test: not listed"], []]


def test_killed_turn_reports_its_resource_limit_and_the_usage_that_it_had_logged(site):
    limits = ResourceLimits(2**30, 50)
    meter = AttemptMeter(limits, peak_memory_bytes=7, violation=RunError("memory_limit", "too much"))
    monitor = Scripted(begin=[meter], end=[None], loads=[{}])
    site.start_worker(resources=monitor)
    site.open_session(max_memory_bytes=2**30, max_processes=50)
    logged = TurnProgress(usage=Usage(input_tokens=2))
    site.agent.will([lambda turn: turn.request.progressed(logged), failure("agent_exited")])
    result = site.run()
    assert (result["code"], result["peak_memory_bytes"], result["usage"]["input_tokens"]) == ("memory_limit", 7, 2)
    assert ("begin", (site.session, limits), {}) in monitor.calls


def test_reply_that_breaks_the_schema_fails_the_run_and_is_kept(site):
    result = site.run(output_schema={"type": "object"})
    assert (result["code"], result["output"]) == ("output_invalid", "Done.")


@pytest.mark.parametrize(
    ("second", "attempt", "turns"),
    [(failure("agent_exited"), 2, 4), (failure("delivery_failed", keep_warm=True), 1, 3)],
)
def test_message_that_fails_does_not_fail_the_run_or_lose_earlier_work(site, second, attempt, turns):
    site.open_session(wake="lazy")
    for text in ("first", "second"):
        site.client.send_to_session(site.session, text)
    site.agent.will("echo > made", second)
    assert site.run()["status"] == "completed"
    own = site.agent.turns[turns - 1]
    prompt, _, notice = own.text.partition("\n\n")
    assert (prompt, own.request.attempt, own.files) == ("Work.", attempt, {"made"})
    assert ('"Bash" (completed)' in notice) == (attempt == 2), "a new attempt is told of the earlier one's calls"


def test_commands_use_the_runs_time_and_a_secret_in_the_diff_is_flagged(site):
    site.client.set_secret("DB", "a-password")
    site.server.on("main", "mkdir api; echo > api/code")
    repository = site.repository(setup="true", check="true", directory="api", timeout_seconds=450)
    site.open_session(repository=repository, env={"DB": {"secret": "DB"}})
    site.commands.will(lambda _: site.worker.skip(100), lambda _: site.worker.skip(400))
    site.agent.will(["echo $DB > leak", lambda _: site.worker.skip(50)])
    site.start_worker().clock.hold()
    result = site.run(timeout=500)
    setup, check = site.commands.turns
    [turn] = site.agent.turns
    assert [each.request.timeout.total_seconds() for each in (setup, turn, check)] == [450, 400, 350]
    assert turn.spec.subdirectory == "api"
    assert (result["code"], result["output"], result["diff"]["contains_secret"]) == ("run_timeout", "Done.", True)


def test_check_that_cannot_be_killed_holds_the_session(site):
    site.open_session(repository=site.repository(check="true"))
    site.agent.will("echo > new")
    site.commands.will(lambda turn: setattr(turn.program, "is_killable", False))
    assert site.run()["code"] == "agent_unkillable"
    assert site.client.run(site.submit())["wait_reason"]["code"] == "session_held"


@pytest.mark.journey
@pytest.mark.parametrize("has_hooks", [True, False])
def test_sleeping_run_that_ends_in_an_empty_pool_gets_a_worker_for_its_hooks(site, has_hooks):
    calls = []

    def call(hook, facts, *, stop):
        calls.append((facts["hook_when"], facts["run_id"], facts.get("status")))
        return HookResult(None, "", timedelta(0))

    def load():
        return sum(each["load"] for each in site.client.pools())

    hook = {"name": "log", "when": ["on_cancel", "after_run", "on_cancelled"], "command": ["true"]}
    options = {"settings": {"hooks": [hook] * has_hooks}, "hook_caller": Scripted(call=[call])}
    site.start_worker(**options)
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    site.worker.stop()
    site.client.cancel(run)
    site.wake_runs()
    assert (site.status(run), load()) == ("cancelled", has_hooks)
    if has_hooks:
        workers = [site.start_worker(**options) for _ in range(2)]
        eventually(lambda: len(calls) >= 3 and not load())
        for worker in workers:
            worker.stop()
        assert sorted(calls) == [
            ("after_run", run, "cancelled"),
            ("on_cancel", run, None),
            ("on_cancelled", run, "cancelled"),
        ]


def test_each_phase_reports_its_time(site):
    site.open_session(repository=site.repository(setup="true", check="true"))
    site.commands.will(lambda _: site.worker.skip(100), lambda _: site.worker.skip(200))
    site.agent.will(["echo > new", ASK])
    site.start_worker(rules={"sleep": timedelta(0)})
    run = site.await_question(site.submit())
    site.worker.skip(300)
    site.answer(run, "1")
    site.result(run)
    found = re.findall(r'oah_attempt_phase_seconds_sum\{phase="(\w+)"\} (\S+)', site.client.metrics())
    hundreds = {phase: float(seconds) // 100 for phase, seconds in found}
    assert [hundreds[phase] for phase in ("checkout", "setup", "turn", "check", "save")] == [0, 1, 0, 2, 0]

    site.run()
    read = site.resources.telemetry.value
    assert [read("oah_run_startup_seconds_count", kind=each) for each in ("new", "continued")] == [1, 1]
    assert read("oah_run_startup_seconds_sum", kind="new") // 100 == 1
    phases = [read("oah_run_startup_phase_seconds_total", kind="new", phase=each) for each in ("queue", "setup")]
    assert [seconds // 100 for seconds in phases] == [0, 1]


def test_start_timeout_does_not_apply_to_a_later_attempt(site):
    def pass_start_timeout(_):
        with site.store._database.write() as connection:
            connection.execute(update(runs).values(start_by=runs.c.created_at))
        return failure("host_away")

    site.agent.will(pass_start_timeout)
    assert site.run(start_timeout=500)["status"] == "completed"
