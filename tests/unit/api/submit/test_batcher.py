"""Tests for leader/follower group commit of submits."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from oah.api.submit.batcher import SubmitBatcher
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, Run, RunClass, RunStatus
from oah.errors import Conflict, RequestError, Unavailable
from oah.ports.store.protocol import AcceptedRun, NewRun
from oah.ports.telemetry import NullTelemetry
from oah.services.runs.submit import commit
from tests.support import eventually

WORKSPACE = WorkspaceId("default")


def new(name: str, session: str = "ses_1") -> NewRun:
    return NewRun(id=RunId(name), workspace_id=WORKSPACE, session_id=SessionId(session), input="x")


def accept(run: NewRun) -> AcceptedRun:
    now = datetime.now(UTC)
    row = Run(
        id=run.id,
        session_id=run.session_id,
        workspace_id=WORKSPACE,
        position=1,
        run_class=RunClass.INTERACTIVE,
        status=RunStatus.QUEUED,
        input=run.input,
        created_at=now,
        queued_at=now,
    )
    return AcceptedRun(row, Lane("default", "shell"), ReadyClass.INTERACTIVE, None, 1)


class Gate:
    """Fake commit that blocks until released and records each transaction."""

    def __init__(self) -> None:
        self.open = threading.Event()
        self.entered = threading.Semaphore(0)
        self.transactions: list[list[str]] = []

    def __call__(self, runs):
        self.transactions.append([run.id for run in runs])
        self.entered.release()
        assert self.open.wait(60)
        return [RequestError("bad") if run.id.startswith("bad") else accept(run) for run in runs]


def batches(gate, committed=None, max_size=256) -> SubmitBatcher:
    return SubmitBatcher(
        gate,
        committed=(committed if committed is not None else []).extend,
        telemetry=NullTelemetry(),
        max_size=max_size,
    )


def waiting(these: SubmitBatcher) -> int:
    return these.waiting


def test_a_lone_caller_commits_at_once():
    gate = Gate()
    gate.open.set()
    [answer] = batches(gate).submit([new("a")])
    assert isinstance(answer, AcceptedRun)
    assert answer.run.id == "a"
    assert gate.transactions == [["a"]]


def test_callers_during_commit_share_next_transaction():
    gate, committed = Gate(), []
    these = batches(gate, committed)
    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(these.submit, [new("a")])
        assert gate.entered.acquire(timeout=10)
        others = [pool.submit(these.submit, [new(f"b{index}")]) for index in range(6)]
        eventually(lambda: waiting(these) == 6)
        gate.open.set()
        assert first.result(60)[0].run.id == "a"
        assert [other.result(60)[0].run.id for other in others] == [f"b{index}" for index in range(6)]
    assert len(gate.transactions) == 2
    assert sorted(gate.transactions[1]) == [f"b{index}" for index in range(6)]
    assert len(committed) == 7


def test_leadership_is_handed_over_between_batches():
    gate = Gate()
    these = batches(gate, max_size=2)
    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(these.submit, [new("a")])
        assert gate.entered.acquire(timeout=10)
        others = [pool.submit(these.submit, [new(f"b{index}")]) for index in range(5)]
        eventually(lambda: waiting(these) == 5)
        gate.open.set()
        first.result(60)
        for other in others:
            other.result(60)
    assert [len(transaction) for transaction in gate.transactions] == [1, 2, 2, 1]
    assert not these.busy


def test_invalid_run_does_not_fail_its_batch():
    gate, committed = Gate(), []
    gate.open.set()
    answers = batches(gate, committed).submit([new("a"), new("bad"), new("c")])
    assert [isinstance(answer, RequestError) for answer in answers] == [False, True, False]
    assert [one.run.id for one in committed] == ["a", "c"]


def test_store_outage_fails_batch_and_next_submit_retries():
    calls = []

    def raise_unavailable(runs):
        calls.append(len(runs))
        raise Unavailable("no database")

    these = batches(raise_unavailable)
    for _ in range(2):
        with pytest.raises(Unavailable):
            these.submit([new("a")])
    assert calls == [1, 1]


def test_commit_sorts_by_session_and_preserves_result_order():
    seen = []

    class Store:
        def submit(self, runs, *, limits):
            seen.extend(run.session_id for run in runs)
            return [Conflict("busy") if run.session_id == "ses_1" else accept(run) for run in runs]

    answers = commit(Store(), [new("a", "ses_2"), new("b", "ses_1"), new("c", "ses_2")], limits=None)
    assert seen == ["ses_1", "ses_2", "ses_2"]
    assert isinstance(answers[1], Conflict)
    assert [answers[0].run.id, answers[2].run.id] == ["a", "c"]
