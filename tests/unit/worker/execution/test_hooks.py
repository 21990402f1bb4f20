"""Tests for a worker's hook dispatch, failure notices and overflow handling."""

import threading
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.runs.hook import Hook, HookTrigger
from oah.core.model.runs.run import Outcome, ReadyClass, RunError, RunStatus
from oah.errors import Unavailable
from oah.ports.hooks import HookResult
from oah.ports.store.protocol import RunTransitionResult, Settlement
from oah.worker.execution import hooks as module
from oah.worker.execution.hooks import HookRunner
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import Assignment, FinishedAttempt
from tests.support import eventually
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, fence, started

FINE = HookResult(None, "", timedelta(0))
HUNG = HookResult("timeout", "did not end in time", timedelta(seconds=2), "begun\n")


class Caller:
    """Fake hook caller that records calls and can block."""

    def __init__(self, answer: HookResult = FINE) -> None:
        self.answer = answer
        self.calls: list[tuple[str, dict[str, str]]] = []
        self.go_on = threading.Event()
        self.go_on.set()

    def call(self, hook: Hook, facts: Mapping[str, str], *, stop: Callable[[], bool] = lambda: False) -> HookResult:
        self.calls.append((hook.name, dict(facts)))
        assert self.go_on.wait(20)
        return self.answer


def hook(name: str, *when: HookTrigger) -> Hook:
    return Hook(name=name, when=frozenset(when), command=("true",))


def worker(caller: Caller, *given: Hook, store: Any = None) -> tuple[HookRunner, Assignment]:
    fenced = fence()
    store = store or ScriptedStore(record_hook_notice=[7])
    hooks = build(
        HookRunner, context(store, Scripted(), profile=lambda _: ProfileRules(hooks=given), hook_caller=caller)
    )
    return hooks, Assignment(started(fenced.session_id, fenced.token), fenced, ReadyClass.INTERACTIVE)


def finished(assignment: Assignment, status: RunStatus, error: RunError | None = None) -> FinishedAttempt:
    settlement = Settlement(assignment.fence, Outcome(status, error=error, exit_code=3))
    return FinishedAttempt(settlement, ReadyClass.INTERACTIVE, 1.0, assignment=assignment)


def after(status: RunStatus) -> RunTransitionResult:
    return RunTransitionResult(applied=True, waiting=None, status=status)


def test_before_run_hooks_are_synchronous_and_stoppable() -> None:
    caller = Caller()
    hooks, assignment = worker(caller, hook("a", HookTrigger.BEFORE_RUN), hook("b", HookTrigger.BEFORE_RUN))
    hooks.before_run(assignment, stop=lambda: len(caller.calls) == 1)
    assert [name for name, _ in caller.calls] == ["a"]
    facts = caller.calls[0][1]
    assert (facts["hook"], facts["hook_when"], facts["run_id"]) == ("a", "before_run", assignment.fence.run_id)


@pytest.mark.parametrize(
    ("status", "now", "expected"),
    [
        (RunStatus.COMPLETED, RunStatus.COMPLETED, {"after", "completed"}),
        (RunStatus.FAILED, RunStatus.FAILED, {"after", "failed"}),
        (RunStatus.FAILED, RunStatus.QUEUED, {"after"}),
        (RunStatus.TIMED_OUT, RunStatus.TIMED_OUT, {"after", "timed_out"}),
    ],
)
def test_status_hooks_fire_only_on_final_outcome(status: RunStatus, now: RunStatus, expected: set[str]) -> None:
    caller = Caller()
    ends = (hook("completed", HookTrigger.ON_COMPLETED), hook("failed", HookTrigger.ON_FAILED))
    hooks, assignment = worker(
        caller, hook("after", HookTrigger.AFTER_RUN), *ends, hook("timed_out", HookTrigger.ON_TIMED_OUT)
    )
    hooks.after_run(finished(assignment, status, RunError("why", "because")), after(now))
    eventually(lambda: hooks.idle)
    assert {name for name, _ in caller.calls} == expected
    facts = next(facts for name, facts in caller.calls if name == "after")
    assert (facts["status"], facts["error_code"], facts["exit_code"]) == (status, "why", "3")
    assert facts["final"] == ("0" if now is RunStatus.QUEUED else "1")


def test_failure_notice_is_retried_during_store_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    store = ScriptedStore(record_hook_notice=[Unavailable("away"), 7])
    notifications: list[Any] = []
    hooks, assignment = worker(Caller(HUNG), hook("h", HookTrigger.BEFORE_RUN), store=store)
    hooks.on_events = notifications.extend
    hooks.before_run(assignment, stop=lambda: False)
    eventually(lambda: notifications == [(assignment.fence.session_id, 7)])
    _, (session, run, attempt, data), _ = store.calls[-1]
    assert (session, run, attempt) == (assignment.fence.session_id, assignment.fence.run_id, assignment.fence.attempt)
    assert (data["hook"], data["when"], data["reason"], data["seconds"]) == ("h", "before_run", "timeout", 2.0)
    assert data["output"] == "begun\n"


def test_excess_hooks_are_dropped_without_blocking(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_QUEUED_CALLS", 3)
    caller = Caller()
    caller.go_on.clear()
    hooks, assignment = worker(caller, hook("h", HookTrigger.ON_CANCEL))
    for _ in range(20):
        hooks.on_cancel(assignment, by="somebody", reason="cancel")
    caller.go_on.set()
    eventually(lambda: hooks.idle)
    assert 3 <= len(caller.calls) <= 3 + module.THREADS
    assert caller.calls[0][1]["stopped_by"] == "somebody"


def test_caller_exception_becomes_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    class Broken(Caller):
        def call(self, hook: Hook, facts: Mapping[str, str], *, stop: Any = None) -> HookResult:
            raise RuntimeError("a bug")

    store = ScriptedStore(record_hook_notice=[7])
    hooks, assignment = worker(Broken(), hook("h", HookTrigger.BEFORE_RUN), store=store)
    hooks.before_run(assignment, stop=lambda: False)
    eventually(lambda: store.called("record_hook_notice") == 1)


def test_without_hooks_nothing_is_called() -> None:
    caller = Caller()
    hooks, assignment = worker(caller)
    hooks.before_run(assignment, stop=lambda: False)
    hooks.after_run(finished(assignment, RunStatus.COMPLETED), after(RunStatus.COMPLETED))
    hooks.after_run(replace(finished(assignment, RunStatus.COMPLETED), assignment=None), after(RunStatus.COMPLETED))
    eventually(lambda: hooks.idle)
    assert caller.calls == []
