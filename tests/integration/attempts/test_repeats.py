"""Cross each recovery strategy with each cause of an interruption, for a script, a coding agent and a message."""

import ast
import re
from dataclasses import replace
from datetime import timedelta

import pytest
from click.testing import CliRunner
from sqlalchemy import text

from oah.cli.main import oah
from oah.core.model.runs.run import RecoveryStrategy
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.policy.messaging.wake import WakeRules
from oah.core.policy.runs.calls_in_doubt import UNHELD_CALLS, WHOLE_INPUT
from oah.errors import AgentError, LeaseError
from oah.ports.agent import ResumeInfo
from tests.support import eventually, source
from tests.support.agents.scripted_agent import ASK, failure, hold
from tests.support.harnesses.attempts import AGENT, ENDED

pytestmark = pytest.mark.expensive

INPUT = "Deploy it."
DEPLOY = '"Bash" (started): {"command": "make deploy"}'
ENDINGS = ("ReleasedAttempt", "OrphanedAttempt", "SleepingAttempt", "self._release")
RECOVERIES = ("self", "self.recover")
CAUSES = {
    # A place in the code that interrupts a run, with the row of `EXPECTED` for the same ending at the same stage.
    "endings.py:explain OrphanedAttempt 'deadline_passed'": "expired_lease",
    "endings.py:apply_stop OrphanedAttempt 'host_lost'": "lost_host",
    "endings.py:apply_stop ReleasedAttempt ending.error_code": "unsent_turn",
    "endings.py:stop_waiting SleepingAttempt stop.has_hooks": "sleep",
    "endings.py:stop_waiting ReleasedAttempt 'worker_drained'": "drain_at_question",
    "endings.py:stop_waiting OrphanedAttempt 'worker_drained'": "drain_at_touched_question",
    "endings.py:_explain_failed_start ReleasedAttempt error.code": "failed_start",
    "endings.py:_explain_failed_start OrphanedAttempt 'host_lost'": "lost_host",
    "endings.py:_drain ReleasedAttempt 'worker_drained'": "drain",
    "repeats.py:_require ReleasedAttempt cause": "kill",
    "turns.py:run OrphanedAttempt 'out_of_memory'": "lost_host",
    "attempt.py:_admit self._release": "failed_start",
    "attempt.py:_require_blobs self._release 'blobs_unavailable'": "failed_start",
    "attempt.py:_start_agent self._release": "failed_start",
    "attempt.py:_deliver_messages self._release": "drain",
    "attempt.py:_prepare_next_turn self._release": "drain",
    "attempt.py:_exit ReleasedAttempt ending.error.code if ending.error else 'released'": "failed_start",
    "attempt.py:_explain self._release 'blobs_unavailable'": "failed_start",
    "attempt.py:_release ReleasedAttempt cause": "drain",
    "return_recorder.py:recover_orphans self.recover reason": "lost_host",  # It passes on the reasons above.
    "predecessors.py:_recover_silent self.recover 'worker_restarted'": "kill",
    "recover.py:recover_dead_workers self 'worker_restarted'": "kill",
    "orphans.py:_check self.recover 'worker_lost'": "kill",
}

ONCE, TWICE, CONTINUES = "once", "twice", "continues"
LOST, DRAINED, QUARANTINED = "worker_lost", "worker_drained", "quarantined"
KINDS = ("script", "agent", "message")
STRATEGIES = ("fail", "requeue_safe", "requeue_running", "requeue_all")
_LOSS = ((LOST,) * 3, (QUARANTINED,) * 3, (TWICE, CONTINUES, TWICE), (TWICE, CONTINUES, TWICE))
_DRAIN = ((DRAINED, CONTINUES, DRAINED), (QUARANTINED,) * 3, (TWICE, CONTINUES, TWICE), (TWICE, CONTINUES, TWICE))
_NOT_SENT = ((ONCE,) * 3,) * 4
EXPECTED = {
    # For each of `STRATEGIES`, the result for each of `KINDS`. A command is open whenever the input has been sent.
    "kill": _LOSS,
    "lost_host": _LOSS,
    "expired_lease": _LOSS,
    "drain": _DRAIN,
    "drain_then_requeue": _DRAIN,
    "drain_at_question": (_DRAIN[0], (QUARANTINED, CONTINUES, QUARANTINED), *_DRAIN[2:]),
    # A person has typed in the terminal. An agent that can continue its turn has none.
    "drain_at_touched_question": ((DRAINED, None, DRAINED), *((QUARANTINED, None, QUARANTINED),) * 2, _DRAIN[3]),
    "sleep": ((None, ONCE, None), *((None, CONTINUES, None),) * 3),
    "failed_start": _NOT_SENT,
    "unsent_turn": _NOT_SENT,
}


def list_causes():
    folders = (source.PACKAGE / "worker", source.PACKAGE / "services/recovery")
    for path in (path for folder in folders for path in source.files(".py", under=folder)):
        for function in (each for each in ast.walk(source.tree(path)) if isinstance(each, ast.FunctionDef)):
            for call in (each for each in ast.walk(function) if isinstance(each, ast.Call)):
                name = ast.unparse(call.func)
                causes = [each.value for each in call.keywords if each.arg == "cause"]
                if name in ENDINGS:
                    causes = call.args[-1:]
                elif not (name in RECOVERIES and causes):
                    continue
                yield " ".join([f"{path.name}:{function.name}", name, *map(ast.unparse, causes)])


def test_every_cause_and_strategy_is_classified():
    assert set(list_causes()) == set(CAUSES)
    assert set(CAUSES.values()) <= set(EXPECTED)
    assert set(STRATEGIES) == set(RecoveryStrategy)


def test_only_the_return_recorder_and_a_sleep_release_a_run_in_sql():
    callers = {
        source.name(path)
        for path in source.files(".py", under=source.PACKAGE)
        if re.search(
            r"attempts\.release\(|service\.release\(|release_attempt\(|StartReason\.RELEASED, ", path.read_text()
        )
    }
    assert callers == {
        "oah/worker/dispatch/return_recorder.py",
        "oah/services/dispatch/settle.py",
        "oah/adapters/sql/runs/attempts.py",
        "oah/adapters/sql/runs/questions.py",
        "oah/adapters/sql/runs/sleep.py",
    }


def deploy(turn):
    turn.start_call("make deploy")


def await_call(site, run):
    eventually(lambda: any(step.data.get("input") for step in site.store.runs.list_steps(run)))


def begin(site, kind, strategy, **options):
    """Start the input, and return its run."""
    site.client.update_workspace("default", recovery_strategy=strategy)
    site.open_session("shell" if kind == "script" else AGENT, wake="eager")
    if kind == "script":
        site.agent.openings.extend([ResumeInfo(reason="first")] * 3)
    if kind == "message":
        site.client.send_to_session(site.session, INPUT)
    else:
        site.client.submit(site.session, INPUT)
    site.start_worker(**options)
    return eventually(lambda: site.client.runs(session=site.session))[-1]["id"]


def kill(site):
    site.worker.lose_leases()
    site.worker.await_empty()
    site.worker.process.stop(timedelta(0))  # Its claims must stay off until it has ended.
    assert site.worker.process.join(timedelta(seconds=90))


def interrupt(site, cause, kind, strategy):
    """Start the input, interrupt it, and start another worker if the first has left. Return the run."""
    actions = {
        "lost_host": [deploy, failure("host_lost")],
        "expired_lease": [deploy, LeaseError("fenced")],
        "failed_start": [],
        "unsent_turn": [],
    }
    asks = "question" in cause or cause == "sleep"
    site.agent.will(actions.get(cause, [deploy, ASK if asks else hold]))
    site.agent.openings.extend([AgentError("late", code="deadline_passed")] * (cause == "failed_start"))
    site.agent.refusals.extend([failure("host_away")] * (cause == "unsent_turn"))
    run = begin(site, kind, strategy, rules={"sleep": timedelta(seconds=600 if cause == "sleep" else 0)})
    if cause in actions:
        return run
    site.await_question(run) if asks else site.agent.await_hold()
    await_call(site, run)
    if cause == "sleep":
        site.worker.skip(600)
        site.worker.await_pass("waiting") if strategy == "fail" else site.worker.await_empty()
        site.answer(run, "yes")
        return run
    site.agent.programs[0].is_question_untouched = lambda: cause != "drain_at_touched_question"
    kill(site) if cause == "kill" else site.worker.drain(then="requeue" if cause == "drain_then_requeue" else None)
    site.worker.stop()
    site.start_worker(site.worker.disk.name, name="successor")
    return run


def list_cases():
    for cause, by_strategy in EXPECTED.items():
        for strategy, by_kind in zip(STRATEGIES, by_strategy, strict=True):
            for kind, expected in zip(KINDS, by_kind, strict=True):
                if expected is not None:
                    marks = [pytest.mark.journey] * ((cause, strategy, kind) == ("drain", "fail", "script"))
                    yield pytest.param(cause, strategy, kind, expected, id=f"{cause}-{strategy}-{kind}", marks=marks)


@pytest.mark.parametrize(("cause", "strategy", "kind", "expected"), list(list_cases()))
def test_result_of_an_interruption(site, cause, strategy, kind, expected):
    run = interrupt(site, cause, kind, strategy)
    site.await_status(run, *ENDED)
    site.store.message_recovery.sweep_messages(WakeRules())
    found = site.client.run(run)
    sent = [turn for turn in site.agent.turns if INPUT in turn.text and not turn.answer]
    if found["status"] == "completed":
        continues = any(turn.request.continues for turn in site.agent.turns)
        result = CONTINUES if continues else {1: ONCE, 2: TWICE}[len(sent)]
    else:
        result = QUARANTINED if found["recovery"]["state"] == QUARANTINED else found["error"]["code"]
    assert (result, len(sent)) == (expected, 1 + (expected == TWICE))
    if strategy == "requeue_safe" and expected == QUARANTINED:
        call = DEPLOY if kind == "agent" else WHOLE_INPUT
        assert (call in found["recovery"]["calls_in_doubt"], call in found["error"]["message"]) == (True, True)
    if kind == "message" and strategy in ("fail", "requeue_safe"):
        letters = [each["code"] for each in site.client.dead_letters(kind="message")]
        assert letters == ([] if expected == ONCE else ["not_repeated"])


@pytest.mark.parametrize("strategy", ["fail", "requeue_safe"])
def test_run_that_cannot_continue_after_a_drain_does_not_get_its_prompt_again(site, strategy):
    site.agent.will(["true", hold])
    run = begin(site, "agent", strategy)
    site.agent.await_hold()
    site.worker.drain()
    site.agent.openings.append(ResumeInfo(reason="no_record"))
    site.start_worker()
    assert (site.result(run)["code"], site.agent.texts) == ("worker_drained", [INPUT])
    assert [each["outcome"] for each in site.client.attempts(run)] == ["released", "refused"]
    assert site.client.run(run)["recovery"]["calls_in_doubt"] == ['"Bash" (completed): ""']


def test_run_that_is_released_twice_remembers_that_its_input_was_sent(site):
    site.agent.will(hold)
    run = begin(site, "agent", "fail")
    site.agent.await_hold()
    site.worker.drain()
    site.agent.openings.extend([AgentError("late", code="deadline_passed"), ResumeInfo(reason="no_record")])
    site.start_worker()
    assert (site.result(run)["code"], site.agent.texts) == ("worker_drained", [INPUT])


def test_release_before_the_input_leaves_no_recovery_record(site):
    run = interrupt(site, "failed_start", "script", "fail")
    assert (site.result(run)["status"], site.client.run(run)["recovery"]) == ("completed", None)


@pytest.mark.parametrize("strategy", ["fail", "requeue_safe"])
def test_drain_during_the_check_does_not_end_a_run_whose_turn_has_finished(site, strategy):
    site.open_session("shell", repository=site.repository(check="true"))
    site.agent.will("echo > new")
    site.commands.will(hold)
    run = site.submit(recovery={"strategy": strategy})
    site.commands.await_hold()
    site.worker.drain()
    site.start_worker()
    assert (site.result(run)["status"], site.agent.texts) == ("completed", ["Work."])


@pytest.mark.parametrize("strategy", ["requeue_running", "requeue_safe"])
def test_call_of_an_interrupted_fix_is_named(site, strategy):
    site.open_session(repository=site.repository(check="cat fixed"))
    site.agent.will("echo > new", [deploy, hold], "echo > fixed")
    run = site.submit(recovery={"strategy": strategy}, publish={})
    site.agent.await_hold()
    site.worker.drain()
    site.start_worker()
    result = site.result(run)
    if strategy == "requeue_safe":
        assert DEPLOY in result["error"]["message"]
    else:
        assert (DEPLOY in site.agent.texts[2], DEPLOY in result["warnings"][0]) == (True, True)


def test_message_of_a_run_under_fail_is_not_delivered_again_by_a_later_run(site):
    site.open_session(wake="lazy")
    site.client.send_to_session(site.session, INPUT)
    site.agent.will(failure("agent_exited"))
    assert site.run(recovery={"strategy": "fail"})["status"] == site.run()["status"] == "completed"
    assert sum(INPUT in each for each in site.agent.texts) == 1
    assert [each["code"] for each in site.client.dead_letters(kind="message")] == ["not_repeated"]


@pytest.mark.release
def test_steered_message_of_a_lost_run_under_fail_becomes_a_dead_letter(site):
    site.agent.will(hold)
    site.submit(recovery={"strategy": "fail"})
    agent = site.agent.await_hold().program
    site.client.send_to_session(site.session, INPUT, mode="steer")
    eventually(lambda: agent.steered)
    kill(site)
    site.store.message_recovery.sweep_messages(WakeRules())
    assert [each["code"] for each in site.client.dead_letters(kind="message")] == ["not_repeated"]


def test_retry_that_a_user_has_set_still_repeats_under_fail(site):
    site.agent.will(failure("agent_exited"))
    result = site.run(recovery={"strategy": "fail"}, max_retries=1, retry={"initial_seconds": 0.01})
    assert (result["status"], site.agent.texts) == ("completed", ["Work."] * 2)


def test_limit_of_zero_attempts_does_not_apply_to_a_drain(site):
    site.agent.will(hold)
    run = site.submit(recovery={"max_attempts": 0})
    site.agent.await_hold()
    site.worker.drain()
    site.start_worker()
    assert site.result(run)["status"] == "completed"


@pytest.mark.parametrize("table", ["runs", "workspaces"])
def test_unknown_stored_strategy_counts_as_fail(site, table):
    site.agent.will(hold)
    run = begin(site, "script", "requeue_all")
    site.agent.await_hold()
    with site.store._database.write() as connection:
        connection.execute(text(f"UPDATE {table} SET recovery_strategy = 'of_a_later_release'"))
    site.worker.drain()
    assert site.result(run)["code"] == "worker_drained"


@pytest.mark.parametrize(
    ("own", "asked", "inherited"),
    [
        ("fail", None, "fail"),
        ("requeue_safe", None, "requeue_safe"),
        ("requeue_all", None, None),
        ("fail", "requeue_all", "requeue_all"),
    ],
)
def test_child_run_inherits_a_strategy_that_limits_repeats(site, own, asked, inherited):
    site.agent.will(hold)
    site.open_session("shell")
    site.submit(recovery={"strategy": own})
    key = site.agent.await_hold().env["OAH_RUN_KEY"]
    with type(site.client)(site.command_env["OAH_API_URL"], key) as script:
        child = script.submit(script.create_session("shell")["id"], "true", recovery={"strategy": asked})
    assert site.store.runs.get_run(child["id"], None).recovery_strategy == inherited


# --- the calls in doubt ---


def finish(name="Bash", command="make deploy", **data):
    return lambda turn: turn.control.on_step(
        replace(turn.start_call(command, name, **data), outcome=StepOutcome.COMPLETED)
    )


def bypass_hook(turn):
    turn.control.on_step(StepReport("1", StepKind.TOOL, "Read", StepOutcome.COMPLETED, {"input": "x"}))


@pytest.mark.parametrize(
    ("action", "calls"),
    [
        ([], None),
        (finish(), None),
        (lambda turn: turn.start_call("app", "Edit") and None, None),
        (deploy, [DEPLOY]),
        (finish(subagent=True), [DEPLOY.replace("started", "completed")]),
        (bypass_hook, [UNHELD_CALLS]),
    ],
    ids=["no call", "finished command", "open edit", "open command", "subagent's command", "no hook"],
)
def test_requeue_safe_resumes_only_if_no_call_is_in_doubt(site, action, calls):
    site.agent.will([*([action] if action else []), hold])
    run = begin(site, "agent", "requeue_safe")
    site.agent.await_hold()
    site.worker.drain()
    site.start_worker()
    assert site.result(run)["status"] == ("failed" if calls else "completed")
    assert (site.client.run(run)["recovery"] or {}).get("calls_in_doubt") == calls


@pytest.mark.release
def test_quarantine_names_the_call_everywhere_and_a_requeue_continues_the_turn(site):
    run = interrupt(site, "kill", "agent", "requeue_safe")
    assert DEPLOY in site.result(run)["error"]["message"]
    [listed] = site.client.runs(recovery_state="quarantined")
    recovery = listed["recovery"]
    assert (recovery["reason"], recovery["calls_in_doubt"]) == ("effects_unknown", [DEPLOY])
    assert (recovery["attempts"], recovery["uncounted_losses"]) in ((1, 0), (0, 1))
    [cause] = site.client.requeue_many(filter={"recovery_state": "quarantined"}, dry_run=True)["causes"]
    assert (cause["cause"], cause["reason"]) == ("worker_lost", "effects_unknown")
    assert "make deploy" in CliRunner().invoke(oah, ["quarantine", "list"], env=site.command_env).output
    [letter] = site.client.dead_letters()
    assert site.client.dead_letter(letter["id"])["payload"]["recovery"]["calls_in_doubt"] == [DEPLOY]
    assert [each["outcome"] for each in site.client.attempts(run)] == ["worker_lost", "refused"]

    site.client.requeue(run, start="continue")
    assert (site.result(run)["status"], site.agent.turns[1].request.continues) == ("completed", True)
    assert "calls_in_doubt" not in site.client.run(run)["recovery"]


@pytest.mark.release
@pytest.mark.parametrize("cause", ["kill", "drain_then_fail"])
def test_error_of_a_failed_run_names_its_open_call(site, cause):
    site.agent.will([deploy, hold])
    run = begin(site, "agent", "fail")
    site.agent.await_hold()
    await_call(site, run)
    kill(site) if cause == "kill" else site.worker.drain(then="fail")
    assert DEPLOY in site.result(run)["error"]["message"]


@pytest.mark.release
def test_agent_that_gets_its_prompt_again_is_told_of_the_earlier_calls(site):
    site.agent.will([finish(), hold])
    run = begin(site, "agent", "requeue_running")
    site.agent.await_hold()
    await_call(site, run)
    kill(site)
    site.agent.openings.append(ResumeInfo(reason="no_record"))
    site.start_worker(site.worker.disk.name, name="successor")
    [warning] = site.result(run)["warnings"]
    assert site.agent.texts[1].startswith(INPUT)
    assert ("make deploy" in site.agent.texts[1], "make deploy" in warning) == (True, True)


def test_warning_keeps_the_calls_of_an_earlier_interruption(site):
    site.agent.will([deploy, hold], [lambda turn: turn.start_call("git push") and None, hold])
    run = begin(site, "agent", "requeue_running")
    for _ in range(2):
        site.agent.await_hold()
        site.worker.drain()
        site.start_worker()
    [warning] = site.result(run)["warnings"]
    assert (DEPLOY in warning, "git push" in warning) == (True, True)


def test_call_is_held_while_the_database_is_unavailable(site):
    site.agent.will(hold)
    run = begin(site, "agent", "requeue_safe")
    turn = site.agent.await_hold()
    site.worker.store.broken.add("record")
    turn.control.on_step(StepReport("1", StepKind.TOOL, "Bash"))
    assert not turn.control.store_steps()
    site.worker.store.broken.clear()
    eventually(lambda: site.worker.skip(5) or turn.control.store_steps())
    assert "Bash" in [step.name for step in site.store.runs.list_steps(run)]


def test_only_requeue_safe_holds_calls_and_a_warm_agent_restarts_for_it(site):
    for strategy in ("requeue_running", "fail", "requeue_safe", "requeue_safe", "requeue_all"):
        site.run(recovery={"strategy": strategy})
    assert [each.spec.delays_calls for each in site.agent.programs] == [False, True, False]
