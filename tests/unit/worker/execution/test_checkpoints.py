"""Test the thread that takes checkpoints, and what the worker builds on."""

import contextlib
import itertools
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from oah.adapters.system.clock import SystemClock
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.run import ReadyClass
from oah.core.model.storage.checkpoint import TurnPosition, TurnProgress
from oah.core.model.storage.home import HomeMode, HomeRules, SessionHome
from oah.core.parsing.secret_mask import RUN_KEY_MASK
from oah.core.policy.runs.continuation import TRANSCRIPT_LAG
from oah.errors import AgentError, Unavailable
from oah.ports.agent import ResumeInfo
from oah.ports.homes import PreparedHome
from oah.ports.telemetry import NullTelemetry
from oah.worker.execution.checkpoints import TurnCheckpoints
from oah.worker.execution.reporter import AttemptReport
from oah.worker.execution.session_files import AttemptFiles, SessionHomes
from oah.worker.state.assignments import Assignment, LeaseLost
from tests.support import eventually
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, fence, started

HOME = SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", snapshot="0")
RULES = HomeRules(transcripts=("*.jsonl",))
POSITION = TurnPosition(turn="key", attempt=7, at=datetime(2030, 1, 1, tzinfo=UTC), cwd="/w", place="p")
AGENT = SimpleNamespace(is_alive=lambda: True, resume_info=ResumeInfo(session_ref="ref"))


def build(*, recorded=(True,), failures=(), restored=None):
    numbers = itertools.count(1)
    store = ScriptedStore(record_checkpoint=recorded, record_files=[True])
    homes = Scripted(
        pin=[lambda _: contextlib.nullcontext()],
        checkpoint=[*failures, lambda *_, **__: replace(HOME, snapshot=str(next(numbers)))],
    )
    shared = SessionHomes(
        homes=homes,
        conversations=store.conversations,
        uploads=store.uploads,
        clock=SystemClock(),
        telemetry=NullTelemetry(),
        free_disk_space=bool,
        on_unsaved=bool,
        sole_session=None,
    )
    assignment = Assignment(started("ses_1", "a"), fence(), ReadyClass.INTERACTIVE)
    report = AttemptReport(None, assignment)
    home = PreparedHome(home="/h", cwd="/w", own_cwd=True, state=HOME)
    files = AttemptFiles(shared, assignment, assignment.started.session, RULES, report, home, restored)
    thread = TurnCheckpoints(assignment, files, AGENT, RUN_KEY_MASK, SystemClock(), timedelta(milliseconds=3))
    return SimpleNamespace(assignment=assignment, report=report, files=files, thread=thread, homes=homes, store=store)


def run_until(turn, condition):
    turn.thread.start()
    try:
        eventually(condition)
    finally:
        failure = turn.thread.stop()
    return failure


def checkpoints(turn):
    return [arguments for name, arguments, _ in turn.homes.calls if name == "checkpoint"]


def test_next_checkpoint_builds_only_on_a_recorded_one():
    turn = build(recorded=(True, Unavailable("down"), False, True))
    run_until(turn, lambda: len(checkpoints(turn)) >= 5)
    assert [each[0].state.snapshot for each in checkpoints(turn)[:5]] == ["0", "1", "1", "1", "4"]


def test_failed_checkpoint_is_reported_and_its_usage_counts():
    turn = build(failures=[AgentError("the disk is full", code="home_unavailable")])
    turn.report.usage = Usage(input_tokens=1)
    turn.report.record_progress(TurnProgress(usage=Usage(input_tokens=2)))
    assert run_until(turn, lambda: len(turn.store.calls) >= 3) == "the disk is full"
    assert turn.store.calls[0][1] == (fence(), None, Usage(input_tokens=3))
    assert turn.store.calls[2][1][1].snapshot == "1"


def test_restored_turn_keeps_its_position_until_the_model_responds():
    turn = build(restored=POSITION)
    turn.files.save_live("ref")
    turn.files.save_interrupted("ref")
    turn.report.record_progress(TurnProgress(answered=True))
    turn.files.save_live("ref")
    assert [each[3].attempt for each in checkpoints(turn)] == [POSITION.attempt, fence().attempt]


def test_only_a_live_checkpoint_allows_for_the_transcripts_lag():
    turn = build()
    turn.files.save_live("ref")
    between = datetime.now(UTC)
    turn.files.save_interrupted("ref")
    live, idle = [each[3].at for each in checkpoints(turn)]
    assert live + TRANSCRIPT_LAG <= between <= idle


def test_checkpoints_end_with_the_lease():
    turn = build()
    turn.assignment.stop(LeaseLost())
    run_until(turn, lambda: not turn.thread._thread.is_alive())
    assert not turn.homes.calls
