"""Tests for the worker's lease table: renewals, marks and deadlines."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, Run, RunClass, RunStatus, StartReason, StopReason
from oah.core.model.sessions.session import Session, SessionState
from oah.ports.broker.protocol import ClaimedSession, HeldLease
from oah.ports.store.protocol import StartedRun, StopRequest
from oah.worker.state.lease_table import LeasePhase, LeaseTable

LEASE, MARGIN = timedelta(seconds=30), timedelta(seconds=5)
NOW = datetime(2030, 1, 1, tzinfo=UTC)
S, T, U = SessionId("ses_1"), ClaimToken("a" * 32), ClaimToken("b" * 32)


def started(session_id: SessionId = S, *, recovery_attempts: int = 0) -> StartedRun:
    """Build a started run for the session."""
    session = Session(session_id, WorkspaceId("default"), Lane("default", "shell"), SessionState.OPEN, NOW)
    run = Run(
        RunId(f"run_{session_id}"),
        session_id,
        WorkspaceId("default"),
        1,
        RunClass.INTERACTIVE,
        RunStatus.RUNNING,
        "true",
        NOW,
        NOW,
        attempt=1,
        recovery_attempts=recovery_attempts,
    )
    return StartedRun(session, run, StartReason.FIRST, 2)


def table_with_a_claim(sent_at: float = 100.0) -> LeaseTable:
    """Build a table with one claimed session."""
    table = LeaseTable(lease=LEASE, margin=MARGIN)
    table.register_claim(T)
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=sent_at)
    return table


def test_claim_requests_are_numbered_and_pending_until_answered() -> None:
    table = LeaseTable(lease=LEASE, margin=MARGIN)
    assert table.register_claim(T) == 1
    assert table.register_claim(U) == 2
    held, counter, pending = table.renew_view()
    assert (held, counter, set(pending)) == ([], 2, {T, U})
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=1.0)
    table.abandon_claim(U)
    assert table.renew_view() == ([HeldLease(S, T)], 3, [])


def test_drop_advances_renewal_counter_once() -> None:
    """If Redis missed the release, the higher counter frees the session before its lease expires."""
    table = table_with_a_claim()
    table.drop(S, T)
    assert table.renew_view() == ([], 2, [])
    table.drop(S, T)
    assert table.renew_view() == ([], 2, [])


def test_a_claimed_session_has_no_owner_row_and_is_not_marked() -> None:
    table = table_with_a_claim()
    assert table.mark_view() == []
    table.record_start(started(), T, begun_at=101.0)
    assert table.mark_view() == [(S, T)]


@given(st.floats(0, 1e6), st.floats(0, 1e6))
def test_the_deadline_counts_from_the_later_confirmation(redis_at: float, sql_at: float) -> None:
    table = table_with_a_claim(sent_at=redis_at)
    table.record_start(started(), T, begun_at=sql_at)
    assert table.deadline(S, T) == max(redis_at, sql_at) + 25.0


@given(st.lists(st.floats(0, 1e6), min_size=1))
def test_a_confirmation_never_moves_a_deadline_back(timestamps: list[float]) -> None:
    table = table_with_a_claim(sent_at=0.0)
    table.record_start(started(), T, begun_at=0.0)
    for timestamp in timestamps:
        before = table.deadline(S, T)
        table.record_renewal([HeldLease(S, T)], sent_at=timestamp)
        after = table.deadline(S, T)
        assert before is not None and after is not None and after >= before


def test_another_token_confirms_nothing() -> None:
    table = table_with_a_claim(sent_at=100.0)
    table.record_renewal([HeldLease(S, U)], sent_at=500.0)
    assert table.deadline(S, T) == 125.0
    assert table.deadline(S, U) is None
    assert table.drop(S, U) is None
    assert table.drop(S, T) is not None


def test_lost_lease_drops_claim_but_defers_started_run_to_mark() -> None:
    table = table_with_a_claim()
    table.flag_unconfirmed([HeldLease(S, T)])
    assert table.get(S, T) is None

    table = table_with_a_claim()
    table.record_start(started(), T, begun_at=101.0)
    table.flag_unconfirmed([HeldLease(S, T)])
    assert table.get(S, T).unconfirmed
    back, lost = table.apply_mark([(S, T)], frozenset({S}), begun_at=102.0)
    assert [entry.session_id for entry in back] == [S] and lost == []
    back, lost = table.apply_mark([(S, T)], frozenset(), begun_at=103.0)
    assert back == [] and [entry.session_id for entry in lost] == [S]


def test_mark_begun_before_start_is_ignored() -> None:
    table = table_with_a_claim()
    table.record_start(started(), T, begun_at=101.0)
    assert table.apply_mark([(S, T)], frozenset(), begun_at=100.5) == ([], [])


def test_an_ending_session_is_marked_but_never_reported_lost() -> None:
    table = table_with_a_claim()
    table.record_start(started(), T, begun_at=101.0)
    assert table.set_ending(S, T)
    assert table.mark_view() == [(S, T)]
    assert table.apply_mark([(S, T)], frozenset(), begun_at=110.0) == ([], [])


def test_a_suspect_is_counted_until_its_run_is_settled() -> None:
    table = table_with_a_claim()
    table.record_start(started(recovery_attempts=1), T, begun_at=101.0)
    assert table.suspects == 1
    table.set_parked(S, T)
    entry = table.get(S, T)
    assert table.suspects == 0 and entry is not None and entry.phase is LeasePhase.PARKED


def test_deadlines_name_only_sessions_with_an_agent() -> None:
    table = table_with_a_claim(sent_at=100.0)
    table.record_start(started(), T, begun_at=101.0)
    assert table.deadlines() == {}
    table.set_agent(S, T, "agent-1")
    assert table.deadlines() == {"agent-1": 126.0}


def test_successful_start_restores_dropped_entry() -> None:
    table = table_with_a_claim()
    table.flag_unconfirmed([HeldLease(S, T)])
    table.record_start(started(), T, begun_at=101.0)
    assert table.mark_view() == [(S, T)]


def test_command_beside_a_live_agent_has_a_deadline_too():
    table = table_with_a_claim()
    table.record_start(started(), T, begun_at=100.0)
    table.set_agent(S, T, "agent")
    table.set_command(S, T, "check")
    assert table.deadlines() == {"agent": 125.0, "check": 125.0}


def table_with_a_run(phase=LeasePhase.RUNNING):
    table = table_with_a_claim()
    entry = table.record_start(started(), T, begun_at=100.0)
    entry.phase = phase
    return table, entry


@pytest.mark.parametrize("phase", LeasePhase)
def test_only_an_unclaimed_idle_agent_can_be_evicted(phase):
    table, entry = table_with_a_run(phase)
    assert (table.unpark(S, T), entry.phase) == ((True, "ending") if phase in ("parked", "ending") else (False, phase))


@pytest.mark.parametrize("phase", LeasePhase)
def test_claim_does_not_start_a_session_that_is_in_use(phase):
    table, entry = table_with_a_run(phase)
    startable = {"claimed": "claimed", "parked": "taken", "waiting": "resuming"}
    claims = table.apply_claim(U, [ClaimedSession(S, T, True, ReadyClass.INTERACTIVE)], sent_at=101.0)
    assert (bool(claims), entry.phase) == (phase in startable, startable.get(phase, phase))


@pytest.mark.parametrize("other", [{"run_id": "earlier"}, {"attempt": 0}, {"token": U}])
def test_another_attempts_fence_changes_nothing(other):
    """A warm session keeps its token from run to run, so a late cancel could otherwise stop the next one."""
    table, entry = table_with_a_run()
    before = replace(entry)
    fence = replace(entry.fence, **other)
    table.request_kill(fence, timedelta(0))
    assert not table.request_stop(StopRequest(fence))
    assert not table.set_waiting(fence)
    assert not table.set_waiting_for_children(fence)
    assert not table.set_running(fence, suspect=True)
    assert not table.get_by_fence(fence)
    assert entry == before


def test_first_stop_stands_and_ends_with_its_run():
    table, entry = table_with_a_run()
    assert table.request_stop(StopRequest(entry.fence, StopReason.INTERRUPT))
    assert not table.request_stop(StopRequest(entry.fence))
    assert (entry.cancel_requested, entry.stop_reason) == (True, StopReason.INTERRUPT)
    table.request_kill(entry.fence, timedelta(0))
    table.set_parked(S, T)
    entry = table.record_start(started(), T, begun_at=101.0)
    assert (entry.cancel_requested, entry.stop_reason, entry.kill_after) == (False, None, None)


def test_start_under_a_new_token_does_not_extend_the_old_agent():
    table, _ = table_with_a_run()
    table.set_agent(S, T, "old")
    table.record_start(started(), U, begun_at=200.0)
    assert (table.deadlines(), table.mark_view()) == ({}, [(S, U)])
    assert table.apply_mark([(S, T)], frozenset(), begun_at=201.0) == ([], [])
