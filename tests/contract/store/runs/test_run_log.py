"""Test that each change of a run's status is logged once, or is exempt."""

import ast
import logging
from datetime import timedelta
from pathlib import Path

import pytest

import oah.adapters.sql
from oah.core.model.runs.run import Outcome, RunError, RunStatus, StartReason
from oah.ports.store.protocol import RecoveryAction, RetryPlan, Settlement
from tests.support.harnesses.store_driver import fence_of

PROMPT = "the private prompt"
EXEMPT = {
    RunStatus.RUNNING: "a start or a resume is ordinary work",
    RunStatus.WAITING_TOOL: "a question is ordinary work",
    RunStatus.COMPLETED: "a success needs no trace",
    StartReason.FIRST: "a submit requeues nothing",
}


def settle(status, code, **more):
    def act(driver, started):
        outcome = Outcome(status, "the private output", error=code and RunError(code, "a message"))
        driver.store.attempts.settle([Settlement(fence_of(started), outcome, **more)])

    return act


def recover(action, **more):
    return lambda driver, _: driver.recover(driver.owner(), action, **more)


def release(driver, started):
    driver.store.attempts.release([fence_of(started)], {fence_of(started): "worker_drained"})


def requeue(driver, started):
    driver.settle(started)
    driver.store.requeues.requeue(started.run.id, None, by="alice")


RETRY = RetryPlan(timedelta(0), 1)
LOGGED = [
    (RunStatus.FAILED, settle(RunStatus.FAILED, "agent_exited"), "failed w.1 none agent_exited"),
    (RunStatus.FAILED, recover(RecoveryAction.FAIL, strategy="fail"), "failed w.1 fail worker_lost"),
    (
        RunStatus.FAILED,
        recover(RecoveryAction.QUARANTINE, reason="attempts_exhausted"),
        "quarantined w.1 requeue_running attempts_exhausted",
    ),
    (RunStatus.TIMED_OUT, settle(RunStatus.TIMED_OUT, "run_timeout"), "timed_out w.1 none run_timeout"),
    (RunStatus.CANCELLED, recover(RecoveryAction.CANCEL), "cancelled w.1 requeue_running worker_lost"),
    (StartReason.RECOVERED, recover(RecoveryAction.REQUEUE), "requeued w.1 requeue_running worker_lost"),
    (StartReason.RETRIED, settle(RunStatus.FAILED, "exit_nonzero", retry=RETRY), "requeued w.1 retry exit_nonzero"),
    (StartReason.RELEASED, release, "requeued w.1 release worker_drained"),
    (StartReason.REQUEUED, requeue, "requeued none manual manual_requeue"),
]


@pytest.fixture
def read_lines(caplog):
    caplog.set_level(logging.INFO, "oah.runs")

    def read():
        records = [each for each in caplog.records if each.name == "oah.runs"]
        assert "private" not in str([vars(each) for each in records])
        return [(each.run, f"{each.decision} {each.worker} {each.strategy} {each.reason}") for each in records]

    return read


def test_each_status_and_each_way_back_into_the_queue_is_logged_or_exempt():
    assert {*RunStatus, *StartReason} - {RunStatus.QUEUED} == {each[0] for each in LOGGED} | EXEMPT.keys()


def test_only_the_transitions_and_the_dispatch_statements_write_a_status():
    """A module that wrote a run's status by itself would bypass the log."""
    root = Path(oah.adapters.sql.__file__).parent
    writers = {
        str(path.relative_to(root))
        for path in root.rglob("*.py")
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call) and any(each.arg == "status" for each in call.keywords)
        if "update(runs)" in ast.unparse(call.func) or "UPDATE_RUN" in map(ast.unparse, call.args)
    }
    assert not writers


@pytest.mark.parametrize(("act", "line"), [pytest.param(*each[1:], id=each[2]) for each in LOGGED])
def test_decision_is_logged_once(store_driver, read_lines, act, line):
    run = store_driver.submit(input=PROMPT)
    started = store_driver.start()
    act(store_driver, started)
    assert read_lines() == [(run.id, line)]


def test_ordinary_work_and_refused_writes_log_nothing(store_driver, read_lines):
    store_driver.submit()
    started = store_driver.start()
    store_driver.settle(started)
    store_driver.settle(started, RunStatus.FAILED)
    release(store_driver, started)
    store_driver.store.runs.cancel(store_driver.submit().id, None, by="alice")
    assert read_lines() == []


def test_run_that_times_out_in_the_queue_is_logged(store_driver, read_lines):
    run = store_driver.submit(start_timeout=timedelta(microseconds=1))
    store_driver.store.timeouts.expire_queued(limit=9)
    assert read_lines() == [(run.id, "timed_out none none start_timeout")]


@pytest.mark.parametrize(
    ("code", "level", "has_message"), [("exit_nonzero", "INFO", False), ("provider_error", "WARNING", True)]
)
def test_tasks_own_message_stays_out_of_the_log(store_driver, read_lines, caplog, code, level, has_message):
    store_driver.submit()
    settle(RunStatus.FAILED, code)(store_driver, store_driver.start())
    [record] = caplog.records
    assert (record.levelname, "a message" in record.getMessage()) == (level, has_message)


def test_line_has_the_name_of_its_workspace(store_driver, caplog):
    workspace = store_driver.store.access.create_workspace(
        "ws_1", "shop", weight=1, max_active_runs=None, max_queued_runs=None
    )
    store_driver.session("x", workspace=workspace.id)
    store_driver.submit("x", workspace_id=workspace.id)
    settle(RunStatus.FAILED, "agent_exited")(store_driver, store_driver.start("x"))
    assert [(each.workspace, each.workspace_name) for each in caplog.records] == [("ws_1", "shop")]
