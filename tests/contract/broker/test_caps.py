"""Test broker concurrency caps, pauses and priorities on every Redis backend."""

from __future__ import annotations

from datetime import timedelta

from oah.core.model.group import ALL, Group, group_for_pool, group_for_profile
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.lane import Lane
from oah.core.model.run import READY_CLASS_ORDER, ReadyClass
from oah.ports.broker.protocol import ClaimReply, GroupCap, TargetPlacement, WakeKind, WorkspaceLimit
from tests.support.broker_driver import LANE, ORDER, W1, W2, WS, BrokerDriver, S

SECOND = timedelta(seconds=1)
OTHER = Lane("pool", "python")
ELSEWHERE = Lane("gpu", "shell")
BOTH = tuple((lane, ready_class) for ready_class in READY_CLASS_ORDER for lane in (LANE, OTHER, ELSEWHERE))


def names(reply: ClaimReply) -> list[str]:
    return [claimed.session_id for claimed in reply.sessions]


def cap(desk: BrokerDriver, **caps: int) -> None:
    """Set caps from keywords such as `all=1, profile_shell=2, pool_gpu=0`."""
    groups = {"all": ALL}
    for word in caps:
        kind, _, name = word.partition("_")
        groups.setdefault(word, group_for_pool(name) if kind == "pool" else group_for_profile(name))
    desk.broker.set_group_caps(desk.epoch, [GroupCap(groups[word], most) for word, most in caps.items()])


def test_a_cap_of_a_profile_holds_in_all_pools_and_workspaces(desk: BrokerDriver) -> None:
    cap(desk, profile_shell=2)
    desk.hear("a")
    desk.hear("b", lane=ELSEWHERE, ws="two")
    desk.hear("c", ws="three")
    desk.hear("free", lane=OTHER)
    request = desk.request()
    taken = names(desk.claim(W1, want=9, order=BOTH, request=request))
    assert "free" in taken and len(taken) == 3
    reply = desk.claim(W2, want=9, order=BOTH)
    assert (names(reply), reply.more_left) == ([], False), "nobody is to come again at once"
    desk.audit()


def test_a_session_that_ends_wakes_lanes_that_waited_for_the_cap(desk: BrokerDriver) -> None:
    cap(desk, profile_shell=1)
    token = desk.take("a")
    desk.hear("b", lane=ELSEWHERE)
    assert names(desk.claim(W2, want=9, order=BOTH)) == []
    desk.client.delete("oah:{0}:wake:gpu/shell")
    desk.free("a", token, TargetPlacement.IDLE)
    assert desk.broker.wait(W2, [ELSEWHERE], timeout=SECOND) is WakeKind.WORK
    assert names(desk.claim(W2, want=9, order=BOTH)) == ["b"]


def test_global_cap_limits_claims(desk: BrokerDriver) -> None:
    cap(desk, all=2)
    for n, lane in enumerate((LANE, OTHER, ELSEWHERE, LANE)):
        desk.hear(f"s{n}", lane=lane, ws=f"ws{n}")
    assert len(names(desk.claim(W1, want=9, order=BOTH))) == 2
    assert names(desk.claim(W2, want=9, order=BOTH)) == []
    cap(desk)  # Remove all caps.
    assert len(names(desk.claim(W2, want=9, order=BOTH))) == 2


def test_raising_cap_wakes_workers(desk: BrokerDriver) -> None:
    cap(desk, all=1)
    desk.take("a")
    desk.hear("b")
    assert names(desk.claim(W2)) == []
    desk.client.delete("oah:{0}:wake:pool/shell")
    cap(desk, all=2)
    assert desk.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK


def test_a_parked_session_frees_a_cap_and_waits_for_it_again(desk: BrokerDriver) -> None:
    cap(desk, profile_shell=1)
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED)
    other = desk.take("b", W2)
    desk.hear()
    assert names(desk.claim(W1)) == []  # The owner is notified, but the cap is reached.
    desk.free("b", other, TargetPlacement.IDLE)
    assert names(desk.claim(W1)) == [S]


def test_resume_bypasses_caps_and_pauses(desk: BrokerDriver) -> None:
    token = desk.take()
    desk.free(S, token, TargetPlacement.PARKED)
    cap(desk, all=0, profile_shell=0, pool_pool=0)
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=0)])
    desk.ensure(S, cls=ReadyClass.RESUME)
    assert names(desk.claim(W1)) == [S]


def test_paused_pool_or_profile_is_not_claimed(desk: BrokerDriver) -> None:
    for group in ("pool_gpu", "profile_python"):
        cap(desk, **{group: 0})
        paused = ELSEWHERE if group == "pool_gpu" else OTHER
        desk.hear(f"{group}-waits", lane=paused)
        desk.hear(f"{group}-goes", lane=LANE)
        assert names(desk.claim(W1, want=9, order=BOTH)) == [f"{group}-goes"]
        cap(desk)
        assert names(desk.claim(W1, want=9, order=BOTH)) == [f"{group}-waits"]


def test_paused_workspace_is_skipped_until_resumed(desk: BrokerDriver) -> None:
    desk.hear("a")
    desk.hear("b", ws="other")
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS, max_active=0)])
    assert names(desk.claim(W1, want=9)) == ["b"]
    desk.client.delete("oah:{0}:wake:pool/shell")
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WS)])
    assert desk.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK
    assert names(desk.claim(W2, want=9, order=ORDER)) == ["a"]


def test_members_of_every_group_are_repaired(desk: BrokerDriver) -> None:
    groups: list[Group] = [ALL, group_for_profile("shell")]
    desk.take("a")
    for key in ("all", "profile:shell"):
        desk.client.sadd(f"oah:{{0}}:active:{key}", "ghost")
    assert [sorted(each) for each in desk.broker.list_active_sessions(groups)] == [["a", "ghost"]] * 2
    asked = [SessionId("a"), SessionId("ghost")]
    assert [desk.broker.drop_active(desk.epoch, group, asked) for group in groups] == [1, 1]
    assert desk.broker.list_active_sessions(groups) == [["a"], ["a"]]


def test_restore_repairs_active_sets(desk: BrokerDriver) -> None:
    token = desk.take("a", ws=WorkspaceId(WS))
    desk.client.delete("oah:{0}:active:all", "oah:{0}:active:profile:shell", "oah:{0}:active:ws:ws")
    assert desk.restore("a", W1, token)
    desk.audit()


# priority inside a workspace


def test_claim_orders_by_priority_then_age(desk: BrokerDriver) -> None:
    for name, priority in (("a", 0), ("b", -100), ("c", 100), ("d", 5), ("e", 100), ("f", 0)):
        desk.hear(name, priority=priority)
    desk.audit()
    assert names(desk.claim(want=9)) == ["c", "e", "d", "a", "f", "b"]


def test_priority_applies_within_class_and_workspace(desk: BrokerDriver) -> None:
    for n in range(4):
        desk.hear(f"high-{n}", ws="loud", priority=100)
        desk.hear(f"low-{n}", ws="quiet")
    desk.hear("later", ws="loud", cls=ReadyClass.BACKGROUND, priority=100)
    taken = names(desk.claim(want=4))
    assert sorted(each.split("-")[0] for each in taken) == ["high", "high", "low", "low"]
    assert names(desk.claim(want=9))[-1] == "later"


def test_a_released_session_keeps_priority_and_place(desk: BrokerDriver) -> None:
    desk.hear("a", priority=3)
    desk.hear("b", priority=3)
    token = desk.claim().sessions[0].token
    desk.release("a", token)
    assert names(desk.claim(want=2)) == ["a", "b"]


def test_requeued_session_uses_next_run_priority(desk: BrokerDriver) -> None:
    desk.hear("a", priority=100)
    desk.hear("b", priority=3)
    token = desk.claim().sessions[0].token
    desk.free("a", token, TargetPlacement.READY, ready_class=ReadyClass.INTERACTIVE, priority=1)
    assert names(desk.claim(want=2)) == ["b", "a"]
    desk.recover("c", "x" * 32, TargetPlacement.READY, ready_class=ReadyClass.INTERACTIVE, priority=1)
    desk.hear("d", priority=2)
    assert names(desk.claim(want=2)) == ["d", "c"]


def test_ensure_corrects_priority(desk: BrokerDriver) -> None:
    """After the first run is cancelled, reconciliation supplies the priority of the next."""
    desk.hear("a", priority=100)
    desk.hear("b")
    desk.ensure("a", priority=-1)
    desk.audit()
    assert names(desk.claim(want=2)) == ["b", "a"]


def test_priorities_keep_the_order_of_age_after_a_rebuild(desk: BrokerDriver) -> None:
    """Rebuilt scores are timestamps. Adding a priority must not lose their precision."""
    base = 1.8e9 - 1e10
    for n in (2, 0, 1):
        desk.ensure(f"s{n}", priority=100, score=base + n)
    desk.ensure("first", priority=0, score=base - 1000)
    desk.ensure("exact", score=base - 2000.1234567)  # The set and the hash must store identical scores.
    desk.audit()
    assert names(desk.claim(want=9)) == ["s0", "s1", "s2", "exact", "first"]
