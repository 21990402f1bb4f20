"""Test claim order, fairness, caps, suspects, parked sessions, idempotency and due times."""

from __future__ import annotations

import collections
import itertools
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from oah.core.model.group import group_for_workspace
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.lane import Lane
from oah.core.model.run import ReadyClass
from oah.core.model.session import HoldReason, Placement
from oah.ports.broker.protocol import (
    ClaimRequest,
    EnqueueRequest,
    EnsureRequest,
    FreeRequest,
    TargetPlacement,
    WakeKind,
    WorkspaceLimit,
)
from tests.support.broker_driver import BACKGROUND, INTERACTIVE, LANE, LEASE, ORDER, W1, W2, WS, BrokerDriver, S

SECOND = timedelta(seconds=1)


def names(reply) -> list[str]:
    return [claimed.session_id for claimed in reply.sessions]


def test_sessions_are_claimed_once_oldest_first(desk: BrokerDriver) -> None:
    for name in "abcde":
        desk.hear(name)
    first = desk.claim(W1, want=3)
    assert names(first) == ["a", "b", "c"]
    assert first.more_left
    second = desk.claim(W2, want=3)
    assert names(second) == ["d", "e"]
    assert not second.more_left


def test_classes_and_lanes_in_the_order_given(desk: BrokerDriver) -> None:
    other = Lane("pool", "python")
    desk.hear("low", cls=BACKGROUND)
    desk.hear("high", cls=INTERACTIVE)
    desk.hear("other", lane=other)
    assert names(desk.claim(want=9, order=((LANE, BACKGROUND), (LANE, INTERACTIVE)))) == ["low", "high"]
    assert names(desk.claim(want=9)) == []
    assert names(desk.claim(want=9, order=((other, INTERACTIVE),))) == ["other"]


def test_workspaces_take_turns_by_weight(desk: BrokerDriver) -> None:
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WorkspaceId("heavy"), weight=3)])
    for n in range(40):
        for ws in ("heavy", "light"):
            desk.hear(f"{ws}-{n}", ws=ws)
    got = collections.Counter(name.split("-")[0] for name in names(desk.claim(want=40)))
    assert got["heavy"] == pytest.approx(30, abs=1)


def test_idle_time_does_not_change_workspace_share(desk: BrokerDriver) -> None:
    for n in range(60):
        desk.hear(f"busy-{n}", ws="busy")
    desk.claim(want=30)
    for n in range(20):
        desk.hear(f"new-{n}", ws="new")
    got = collections.Counter(name.split("-")[0] for name in names(desk.claim(want=20)))
    assert got["busy"] == pytest.approx(10, abs=1)
    # A workspace that enqueues one session at a time gets no more than its share.
    turns = collections.Counter[str]()
    for n in range(20):
        desk.hear(f"single-{n}", ws="aaa")
        turns.update(name.split("-")[0] for name in names(desk.claim(want=1)))
    assert turns["single"] <= 10


def test_claim_is_idempotent(desk: BrokerDriver) -> None:
    for name in "abcd":
        desk.hear(name)
    request = desk.request()
    first = desk.claim(W1, want=2, request=request)
    again = desk.claim(W1, want=2, request=request)
    assert sorted(names(again)) == sorted(names(first)) == ["a", "b"]
    desk.free("a", request, TargetPlacement.IDLE)
    assert names(desk.claim(W1, want=2, request=request)) == ["b"]
    assert names(desk.claim(W1, want=2)) == ["c", "d"]


def test_claim_of_parked_session_is_idempotent(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED)
    desk.hear()
    request = desk.request()
    for _ in range(2):
        (claimed,) = desk.claim(W1, request=request).sessions
        assert (claimed.token, claimed.parked) == (token, True)


def test_parked_sessions_are_claimed_first_and_use_slots(desk: BrokerDriver) -> None:
    token = desk.take("warm")
    desk.free("warm", token, TargetPlacement.PARKED)
    desk.hear("cold")
    desk.hear("warm")
    assert names(desk.claim(W1, want=1)) == ["warm"]
    assert names(desk.claim(W1, want=1)) == ["cold"]


def test_more_left_includes_parked_sessions(desk: BrokerDriver) -> None:
    """Only the owner can claim them, so it must claim again as soon as a slot is free."""
    for name in ("a", "b"):
        desk.free(name, desk.take(name), TargetPlacement.PARKED)
    for name in ("a", "b"):
        desk.hear(name)
    reply = desk.claim(W1, want=1)
    assert names(reply) == ["a"] and reply.more_left
    reply = desk.claim(W1, want=1)
    assert names(reply) == ["b"] and not reply.more_left


def test_at_most_one_suspect(desk: BrokerDriver) -> None:
    for name in "abc":
        desk.ensure(name, cls=ReadyClass.SUSPECT)
    desk.hear("fine")
    assert names(desk.claim(W1, want=9, suspect=False)) == ["fine"]
    reply = desk.claim(W1, want=9)
    assert names(reply) == ["a"]
    assert not reply.more_left  # Remaining suspects must not wake workers.


def test_at_most_one_suspect_over_all_lanes(desk: BrokerDriver) -> None:
    other = Lane("pool", "python")
    desk.ensure("a", cls=ReadyClass.SUSPECT)
    desk.broker.ensure(desk.epoch, [EnsureRequest(SessionId("b"), other, WS, ReadyClass.SUSPECT)])
    both = ((LANE, ReadyClass.SUSPECT), (other, ReadyClass.SUSPECT))
    assert names(desk.claim(W1, want=9, order=both)) == ["a"]


def test_parked_suspect_counts_toward_suspect_limit(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED, ready_class=ReadyClass.SUSPECT)
    assert names(desk.claim(W1, want=9, suspect=False)) == []
    desk.ensure("other", cls=ReadyClass.SUSPECT)
    assert names(desk.claim(W1, want=9)) == [S]


def test_strays_are_dropped(desk: BrokerDriver) -> None:
    desk.client.zadd("oah:{0}:ready:pool/shell:interactive:ws", {f"ghost-{n}": n for n in range(10)})
    desk.hear()
    assert names(desk.claim(want=2)) == [S]


def test_cap_counts_sessions_that_hold_a_slot(desk: BrokerDriver) -> None:
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=2)])
    for name in "abcd":
        desk.hear(name)
    desk.hear("other", ws="else")
    request = desk.request()
    assert sorted(names(desk.claim(W1, want=9, request=request))) == ["a", "b", "other"]
    assert names(desk.claim(W2, want=9)) == []
    desk.audit()
    assert desk.free("a", request, TargetPlacement.PARKED).place is Placement.PARKED  # Parked sessions use no slot.
    (claimed,) = desk.claim(W2, want=9).sessions
    assert claimed.session_id == "c"
    desk.hear("a")
    assert names(desk.claim(W1, want=9)) == []  # The owner is notified, but the cap is reached.
    desk.free("c", claimed.token, TargetPlacement.IDLE)
    assert names(desk.claim(W1, want=9)) == ["a"]


def test_resume_may_exceed_a_cap(desk: BrokerDriver) -> None:
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=1)])
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED)
    desk.take("b")
    desk.ensure(S, cls=ReadyClass.RESUME)
    assert names(desk.claim(W1)) == [S]


def test_removing_workspace_cap_wakes_workers(desk: BrokerDriver) -> None:
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=1)])
    desk.hear("a")
    desk.hear("b", cls=BACKGROUND)
    assert names(desk.claim(want=9)) == ["a"]
    desk.client.delete("oah:{0}:wake:pool/shell")
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=None)])
    assert desk.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK
    assert names(desk.claim(W2, want=9)) == ["b"]


def test_tick_detects_externally_raised_cap(desk: BrokerDriver) -> None:
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=1)])
    desk.hear("a")
    desk.hear("b")
    assert names(desk.claim(want=9)) == ["a"]
    desk.client.hset("oah:{0}:ws:ws", "cap", 5)
    desk.broker.tick(desk.epoch, limit=9)
    assert names(desk.claim(W2, want=9)) == ["b"]


def test_drop_active_keeps_leased_sessions(desk: BrokerDriver) -> None:
    desk.take("a")
    desk.client.sadd("oah:{0}:active:ws:ws", "ghost")
    assert sorted(desk.broker.list_active_sessions([group_for_workspace(WS)])[0]) == ["a", "ghost"]
    assert (
        desk.broker.drop_active(
            desk.epoch, group_for_workspace(WS), [SessionId("a"), SessionId("ghost"), SessionId("none")]
        )
        == 1
    )
    assert desk.broker.list_active_sessions([group_for_workspace(WS)])[0] == ["a"]


def test_claim_reports_next_due_time_and_tick_age(desk: BrokerDriver) -> None:
    assert desk.claim().next_due_in is None
    assert desk.claim().ticked_ago is None
    desk.hear("later", due=60 * SECOND)
    desk.hold("held", HoldReason.BACKOFF, until=30 * SECOND)
    desk.hold("for-ever", HoldReason.PAUSED)
    desk.broker.tick(desk.epoch, limit=9)
    reply = desk.claim()
    assert reply.next_due_in is not None
    assert 29 * SECOND < reply.next_due_in <= 30 * SECOND
    assert reply.ticked_ago is not None
    assert reply.ticked_ago < SECOND


def test_due_runs_stay_listed_until_they_are_promoted(desk: BrokerDriver) -> None:
    desk.hear("a", "run-a", due=SECOND)
    desk.hear("b", "run-b", due=SECOND)
    desk.hear("b", "run-later", due=60 * SECOND)
    assert desk.place("a") is Placement.IDLE
    assert desk.broker.tick(desk.epoch, limit=9).due == ()
    desk.pass_time(2)
    for _ in range(2):
        assert [(d.run_id, d.session_id) for d in desk.broker.tick(desk.epoch, limit=9).due] == [
            ("run-a", "a"),
            ("run-b", "b"),
        ]
    assert desk.ensure("a", promoted=("run-a",)).place is Placement.READY
    desk.broker.remove_due(desk.epoch, ["run-b"])  # type: ignore[list-item]
    reply = desk.broker.tick(desk.epoch, limit=9)
    assert reply.due == ()
    assert reply.next_due_in is not None
    assert 55 * SECOND < reply.next_due_in <= 58 * SECOND


def test_an_earlier_due_time_wakes(desk: BrokerDriver) -> None:
    desk.hear("a", due=60 * SECOND)
    assert desk.broker.wait(W1, [LANE], timeout=SECOND) is WakeKind.WORK
    desk.hear("b", due=90 * SECOND)
    assert desk.broker.wait(W1, [LANE], timeout=SECOND / 20) is None
    desk.hear("c", due=30 * SECOND)
    assert desk.broker.wait(W1, [LANE], timeout=SECOND) is WakeKind.WORK


def test_tick_replaces_lost_wake_token(desk: BrokerDriver) -> None:
    desk.hear()
    assert desk.broker.wait(W1, [LANE], timeout=SECOND) is WakeKind.WORK  # This worker takes the token and stalls.
    assert desk.broker.wait(W2, [LANE], timeout=SECOND / 20) is None
    reply = desk.broker.tick(desk.epoch, limit=9)
    assert reply.oldest_ready is not None
    assert desk.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK
    assert names(desk.claim(W2)) == [S]
    assert desk.broker.tick(desk.epoch, limit=9).oldest_ready is None
    assert desk.client.smembers("oah:{0}:lanes") == set()


def test_partial_claim_wakes_another_worker(desk: BrokerDriver) -> None:
    for name in "abc":
        desk.hear(name)
    desk.client.delete("oah:{0}:wake:pool/shell")
    desk.claim(W1, want=1)
    assert desk.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK
    desk.claim(W2, want=2)
    assert desk.broker.wait(W2, [LANE], timeout=SECOND / 20) is None


def test_tokens_are_bounded(desk: BrokerDriver) -> None:
    for n in range(100):
        desk.hear(f"s{n}")
    desk.broker.wake([LANE] * 10)
    assert desk.client.llen("oah:{0}:wake:pool/shell") == 64


def test_ensure_orders_sessions_by_score(desk: BrokerDriver) -> None:
    desk.ensure("old", score=1_764_500_000_000.5)
    desk.ensure("older", score=1_764_400_000_000.0)
    desk.hear("new")
    assert names(desk.claim(want=9)) == ["older", "old", "new"]


def test_run_hint_list_tracks_queue(desk: BrokerDriver) -> None:
    key = "oah:{0}:session:s:queue"
    for run in ("r1", "r2", "r3"):
        desk.hear(S, run)
    desk.broker.pop_run_hints(desk.epoch, [S])
    assert desk.client.lrange(key, 0, -1) == [b"r2", b"r3"]
    desk.ensure(runs=("r3", "r4"))
    assert desk.client.lrange(key, 0, -1) == [b"r3", b"r4"]
    desk.cancel()
    assert not desk.client.exists(key)


def test_turn_frees_pops_and_claims_in_one_round_trip(desk: BrokerDriver) -> None:
    desk.free("x", "f" * 32, TargetPlacement.IDLE)  # Preload the script. Otherwise it would be retried after the claim.
    token = desk.take("a")
    desk.hear("a", "r2")
    desk.hear("b")
    request = desk.request()
    turn = desk.broker.free_and_claim(
        desk.epoch,
        [
            FreeRequest(SessionId("a"), token, TargetPlacement.READY, INTERACTIVE),
            FreeRequest(SessionId("x"), token, TargetPlacement.IDLE),
        ],
        ClaimRequest(W1, request, LEASE, 2, 9, ORDER),
        heads=[SessionId("a")],
    )
    assert [freed.place for freed in turn.freed] == [Placement.READY, Placement.IDLE]
    assert turn.claim is not None
    assert [(c.session_id, c.token) for c in turn.claim.sessions] == [("b", request), ("a", request)]
    assert turn.refused is None


def test_large_batches_are_chunked(desk: BrokerDriver) -> None:
    count = 600
    ensures = [
        EnsureRequest(SessionId(f"s{n}"), LANE, WS, INTERACTIVE, runs=(f"r{n}",))  # type: ignore[arg-type]
        for n in range(count)
    ]
    assert {placed.place for placed in desk.broker.ensure(desk.epoch, ensures)} == {Placement.READY}
    assert desk.client.lrange("oah:{0}:session:s599:queue", 0, -1) == [b"r599"]
    reply = desk.claim(want=count)
    assert names(reply) == [f"s{n}" for n in range(count)]
    frees = [FreeRequest(c.session_id, c.token, TargetPlacement.IDLE) for c in reply.sessions]
    assert [freed.place for freed in desk.broker.free(desk.epoch, frees)] == [Placement.IDLE] * count


def test_batch_can_empty_and_refill_ring(desk: BrokerDriver) -> None:
    def hear(name: str, cls: ReadyClass) -> EnqueueRequest:
        return EnqueueRequest(SessionId(name), RunId(f"{name}-{cls}"), LANE, WS, cls)

    hears = [hear("a", BACKGROUND), hear("a", INTERACTIVE), hear("b", BACKGROUND), hear("a", INTERACTIVE)]
    assert {placed.place for placed in desk.broker.enqueue(desk.epoch, hears)} == {Placement.READY}
    desk.audit()
    assert names(desk.claim(want=9)) == ["a", "b"]


def test_concurrent_workers_claim_each_session_once(desk: BrokerDriver) -> None:
    total, threads = 120, 6
    desk.broker.ensure(desk.epoch, [EnsureRequest(SessionId(f"s{n}"), LANE, WS, INTERACTIVE) for n in range(total)])

    def work(number: int) -> list[str]:
        worker, taken = WorkerId(f"w{number}.1"), []
        for counter in itertools.count(1):
            request = ClaimRequest(worker, ClaimToken(f"{number}-{counter}"), LEASE, counter, 3, ORDER)
            reply = desk.broker.claim(desk.epoch, request)
            if not reply.sessions:
                return taken
            taken += names(reply)
            frees = [FreeRequest(claimed.session_id, claimed.token, TargetPlacement.IDLE) for claimed in reply.sessions]
            assert {freed.place for freed in desk.broker.free(desk.epoch, frees)} == {Placement.IDLE}
        raise AssertionError

    with ThreadPoolExecutor(threads) as pool:
        taken = [name for part in pool.map(work, range(threads)) for name in part]
    assert sorted(taken) == sorted(f"s{n}" for n in range(total))


def test_resumes_only_claim_skips_new_runs(desk: BrokerDriver) -> None:
    """A worker that accepts no new runs still resumes runs whose questions were answered."""
    waits, warm = desk.take("waits"), desk.take("warm")
    desk.free("waits", waits, TargetPlacement.PARKED)
    desk.free("warm", warm, TargetPlacement.PARKED)
    desk.hear("new")
    assert desk.hear("warm").owner == W1
    assert desk.ensure("waits", cls=ReadyClass.RESUME).owner == W1
    reply = desk.claim(want=5, order=(), resumes_only=True)
    assert [(c.session_id, c.token, c.parked, c.ready_class) for c in reply.sessions] == [
        ("waits", waits, True, ReadyClass.RESUME)
    ]
    assert desk.claim(want=5, order=(), resumes_only=True).sessions == ()
    assert desk.view("waits").place is Placement.LEASED and desk.view("warm").place is Placement.PARKED
    assert {c.session_id for c in desk.claim(want=5).sessions} == {"warm", "new"}


def test_resume_is_claimed_ahead_of_capped_sessions(desk: BrokerDriver) -> None:
    for number in range(20):
        name = f"warm{number}"
        desk.free(name, desk.take(name), TargetPlacement.PARKED)
    token = desk.take("waits")
    desk.free("waits", token, TargetPlacement.PARKED)
    desk.take("busy")
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=1)])
    for number in range(20):
        desk.hear(f"warm{number}")
    desk.ensure("waits", cls=ReadyClass.RESUME)
    assert [c.session_id for c in desk.claim().sessions] == ["waits"], "beyond the cap, and past the others"


def test_resume_while_leased_is_not_lost(desk: BrokerDriver) -> None:
    token = desk.take("waits")
    desk.free("waits", token, TargetPlacement.PARKED)
    desk.hear("waits")
    assert [c.session_id for c in desk.claim().sessions] == ["waits"]
    assert desk.ensure("waits", cls=ReadyClass.RESUME).place is Placement.LEASED
    assert desk.free("waits", token, TargetPlacement.PARKED).owner == W1, "called again at once"
    assert desk.claim().sessions[0].ready_class is ReadyClass.RESUME


def test_hold_does_not_block_resume(desk: BrokerDriver) -> None:
    token = desk.take("waits")
    desk.free("waits", token, TargetPlacement.PARKED)
    desk.hold("waits")
    assert desk.ensure("waits", cls=ReadyClass.RESUME).owner == W1
    assert [c.ready_class for c in desk.claim(order=(), resumes_only=True).sessions] == [ReadyClass.RESUME]


def test_restored_parked_session_can_resume(desk: BrokerDriver) -> None:
    token = desk.request()
    assert desk.restore("waits", W1, token, parked=True)
    assert desk.view("waits").place is Placement.PARKED
    assert desk.ensure("waits", cls=ReadyClass.RESUME).owner == W1
    assert [c.token for c in desk.claim().sessions] == [token]
