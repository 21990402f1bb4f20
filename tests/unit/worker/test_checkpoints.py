"""Test the thread that takes checkpoints, and what the worker builds on."""

import contextlib
import itertools
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.system.clock import SystemClock
from oah.core.model.checkpoint import TurnPosition, TurnProgress
from oah.core.model.home import HomeMode, HomeRules, SessionHome
from oah.core.model.run import ReadyClass
from oah.core.model.usage import Usage
from oah.errors import AgentError, Unavailable
from oah.ports.agent import ResumeInfo
from oah.ports.homes import PreparedHome
from oah.worker.execution.checkpoints import TurnCheckpoints
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.state.assignments import Assignment
from tests.support import eventually
from tests.support.worker_doubles import Scripted, ScriptedStore, context, fence, started

HOME = SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", snapshot="0")
RULES = HomeRules(transcripts=("*.jsonl",))
POSITION = TurnPosition(turn="key", attempt=7, at=datetime(2030, 1, 1, tzinfo=UTC), cwd="/w", place="p")
AGENT = SimpleNamespace(is_alive=lambda: True, resume_info=ResumeInfo(session_ref="ref"))


def build(*, recorded=(True,), failures=(), transcripts=("*.jsonl",), seconds=0.003):
    numbers = itertools.count(1)
    store = ScriptedStore(record_checkpoint=recorded)
    homes = Scripted(
        pin=[lambda _: contextlib.nullcontext()],
        checkpoint=[*failures, lambda *_, **__: replace(HOME, snapshot=str(next(numbers)))],
    )
    rules = HomeRules(transcripts=transcripts)
    worker = context(store, None, clock=SystemClock(), homes=homes, home_rules=lambda _: rules)
    worker = replace(worker, rules=replace(worker.rules, checkpoint=timedelta(seconds=seconds)))
    place = PreparedHome(home="/h", cwd="/w", own_cwd=True, state=HOME)
    assignment = Assignment(started("ses_1", "a"), fence(), ReadyClass.INTERACTIVE, place=place, launched=True)
    return TurnCheckpoints(worker, AttemptFiles(worker)), assignment, homes, store


def run_until(checkpoints, assignment, condition):
    checkpoints.start(assignment, AGENT)
    try:
        eventually(condition)
    finally:
        checkpoints.stop(assignment)


def test_next_checkpoint_builds_only_on_a_recorded_one():
    checkpoints, assignment, homes, _ = build(recorded=(True, Unavailable("down"), False, True))
    run_until(checkpoints, assignment, lambda: homes.called("checkpoint") >= 5)
    parents = [arguments[0].state.snapshot for name, arguments, _ in homes.calls if name == "checkpoint"]
    assert parents[:5] == ["0", "1", "1", "1", "4"]


def test_failed_checkpoint_is_a_warning_and_its_usage_counts():
    checkpoints, assignment, _, store = build(failures=[AgentError("the disk is full", code="home_unavailable")])
    assignment.usage, assignment.progress = Usage(input_tokens=1), TurnProgress(usage=Usage(input_tokens=2))
    run_until(checkpoints, assignment, lambda: len(store.calls) >= 2)
    assert store.calls[0][1] == (fence(), None, Usage(input_tokens=3))
    assert (store.calls[1][1][1].snapshot, assignment.checkpoint_error) == ("1", "the disk is full")


def test_restored_turn_is_not_saved_until_the_model_responds():
    _, assignment, homes, _ = build()
    files = AttemptFiles(
        context(ScriptedStore(record_checkpoint=[True]), None, homes=homes, home_rules=lambda _: RULES)
    )
    assignment.restored = POSITION
    files.save_live(assignment, "ref")
    assignment.progress = TurnProgress(answered=True)
    files.save_live(assignment, "ref")
    assert [arguments[3].attempt for _, arguments, _ in homes.calls] == [assignment.fence.attempt]


def test_checkpoints_end_with_the_lease():
    checkpoints, assignment, homes, _ = build()
    assignment.lost = True
    run_until(checkpoints, assignment, lambda: not assignment.checkpoints.thread.is_alive())
    assert not homes.calls


@pytest.mark.parametrize("options", [{"transcripts": ()}, {"seconds": 0}])
def test_no_thread_starts_for_other_profiles_or_a_zero_interval(options):
    checkpoints, assignment, _, _ = build(**options)
    checkpoints.start(assignment, AGENT)
    assert assignment.checkpoints is None
