"""Test broker concurrency caps, pauses and priorities on every Redis backend."""

from datetime import timedelta

import pytest

from oah.core.model.dispatch.group import ALL, Group, GroupKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import READY_CLASS_ORDER, ReadyClass
from oah.ports.broker.protocol import ClaimReply, GroupCap, TargetPlacement, WakeKind, WorkspaceLimit
from tests.support.harnesses.broker_driver import LANE, ORDER, W1, W2, WS, BrokerDriver, S

SECOND = timedelta(seconds=1)
OTHER = Lane("pool", "python")
ELSEWHERE = Lane("gpu", "shell")
BOTH = tuple((lane, ready_class) for ready_class in READY_CLASS_ORDER for lane in (LANE, OTHER, ELSEWHERE))


def names(reply: ClaimReply) -> list[str]:
    return [claimed.session_id for claimed in reply.sessions]


def cap(broker_driver: BrokerDriver, **caps: int) -> None:
    """Set caps from keywords such as `all=1, profile_shell=2, pool_gpu=0`."""
    groups = {"all": ALL}
    for word in caps:
        kind, _, name = word.partition("_")
        groups.setdefault(word, Group(GroupKind.POOL, name) if kind == "pool" else Group(GroupKind.PROFILE, name))
    broker_driver.broker.set_group_caps(
        broker_driver.epoch, [GroupCap(groups[word], limit) for word, limit in caps.items()]
    )


def test_a_cap_of_a_profile_holds_in_all_pools_and_workspaces(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, profile_shell=2)
    broker_driver.enqueue_run("a")
    broker_driver.enqueue_run("b", lane=ELSEWHERE, ws="two")
    broker_driver.enqueue_run("c", ws="three")
    broker_driver.enqueue_run("free", lane=OTHER)
    request = broker_driver.request()
    taken = names(broker_driver.claim(W1, want=9, order=BOTH, request=request))
    assert "free" in taken and len(taken) == 3
    reply = broker_driver.claim(W2, want=9, order=BOTH)
    assert (names(reply), reply.more_left) == ([], False)
    broker_driver.audit()


def test_a_session_that_ends_wakes_lanes_that_waited_for_the_cap(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, profile_shell=1)
    token = broker_driver.take("a")
    broker_driver.enqueue_run("b", lane=ELSEWHERE)
    assert names(broker_driver.claim(W2, want=9, order=BOTH)) == []
    broker_driver.client.delete("oah:{0}:wake:gpu/shell")
    broker_driver.free("a", token, TargetPlacement.IDLE)
    assert broker_driver.broker.wait(W2, [ELSEWHERE], timeout=SECOND) is WakeKind.WORK
    assert names(broker_driver.claim(W2, want=9, order=BOTH)) == ["b"]


def test_global_cap_limits_claims(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, all=2)
    for n, lane in enumerate((LANE, OTHER, ELSEWHERE, LANE)):
        broker_driver.enqueue_run(f"s{n}", lane=lane, ws=f"ws{n}")
    assert len(names(broker_driver.claim(W1, want=9, order=BOTH))) == 2
    assert names(broker_driver.claim(W2, want=9, order=BOTH)) == []
    cap(broker_driver)  # Remove all caps.
    assert len(names(broker_driver.claim(W2, want=9, order=BOTH))) == 2


def test_raising_cap_wakes_workers(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, all=1)
    broker_driver.take("a")
    broker_driver.enqueue_run("b")
    assert names(broker_driver.claim(W2)) == []
    broker_driver.client.delete("oah:{0}:wake:pool/shell")
    cap(broker_driver, all=2)
    assert broker_driver.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK


def test_a_parked_session_frees_a_cap_and_waits_for_it_again(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, profile_shell=1)
    token = broker_driver.take()
    broker_driver.free(S, token, TargetPlacement.PARKED)
    other = broker_driver.take("b", W2)
    broker_driver.enqueue_run()
    assert names(broker_driver.claim(W1)) == []  # The owner is notified, but the cap is reached.
    broker_driver.free("b", other, TargetPlacement.IDLE)
    assert names(broker_driver.claim(W1)) == [S]


def test_resume_bypasses_caps_and_pauses(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take()
    broker_driver.free(S, token, TargetPlacement.PARKED)
    cap(broker_driver, all=0, profile_shell=0, pool_pool=0)
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS, max_active=0)])
    broker_driver.ensure(S, cls=ReadyClass.RESUME)
    assert names(broker_driver.claim(W1)) == [S]


@pytest.mark.parametrize("level", ["all", "workspace"])
def test_released_run_obeys_caps_and_pauses(broker_driver: BrokerDriver, level: str) -> None:
    def set_limit(limit: int) -> None:
        if level == "all":
            cap(broker_driver, all=limit)
        else:
            broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS, max_active=limit)])

    set_limit(0)
    broker_driver.ensure(S, cls=ReadyClass.RESUME)
    assert names(broker_driver.claim(W1)) == []
    set_limit(1)
    assert names(broker_driver.claim(W1)) == [S]


def test_paused_pool_or_profile_is_not_claimed(broker_driver: BrokerDriver) -> None:
    for group in ("pool_gpu", "profile_python"):
        cap(broker_driver, **{group: 0})
        paused = ELSEWHERE if group == "pool_gpu" else OTHER
        broker_driver.enqueue_run(f"{group}-waits", lane=paused)
        broker_driver.enqueue_run(f"{group}-goes", lane=LANE)
        assert names(broker_driver.claim(W1, want=9, order=BOTH)) == [f"{group}-goes"]
        cap(broker_driver)
        assert names(broker_driver.claim(W1, want=9, order=BOTH)) == [f"{group}-waits"]


def test_paused_workspace_is_skipped_until_resumed(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a")
    broker_driver.enqueue_run("b", ws="other")
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS, max_active=0)])
    assert names(broker_driver.claim(W1, want=9)) == ["b"]
    broker_driver.client.delete("oah:{0}:wake:pool/shell")
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS)])
    assert broker_driver.broker.wait(W2, [LANE], timeout=SECOND) is WakeKind.WORK
    assert names(broker_driver.claim(W2, want=9, order=ORDER)) == ["a"]


def test_members_of_every_group_are_repaired(broker_driver: BrokerDriver) -> None:
    groups: list[Group] = [ALL, Group(GroupKind.PROFILE, "shell")]
    broker_driver.take("a")
    for key in ("all", "profile:shell"):
        broker_driver.client.sadd(f"oah:{{0}}:active:{key}", "ghost")
    assert [sorted(each) for each in broker_driver.broker.list_active_sessions(groups)] == [["a", "ghost"]] * 2
    session_ids = [SessionId("a"), SessionId("ghost")]
    assert [broker_driver.broker.drop_active(broker_driver.epoch, group, session_ids) for group in groups] == [1, 1]
    assert broker_driver.broker.list_active_sessions(groups) == [["a"], ["a"]]


def test_restore_repairs_active_sets(broker_driver: BrokerDriver) -> None:
    token = broker_driver.take("a", ws=WorkspaceId(WS))
    broker_driver.client.delete("oah:{0}:active:all", "oah:{0}:active:profile:shell", "oah:{0}:active:ws:ws")
    assert broker_driver.restore("a", W1, token)
    broker_driver.audit()


# priority inside a workspace


def test_claim_orders_by_priority_then_age(broker_driver: BrokerDriver) -> None:
    for name, priority in (("a", 0), ("b", -100), ("c", 100), ("d", 5), ("e", 100), ("f", 0)):
        broker_driver.enqueue_run(name, priority=priority)
    broker_driver.audit()
    assert names(broker_driver.claim(want=9)) == ["c", "e", "d", "a", "f", "b"]


def test_priority_applies_within_class_and_workspace(broker_driver: BrokerDriver) -> None:
    for n in range(4):
        broker_driver.enqueue_run(f"high-{n}", ws="loud", priority=100)
        broker_driver.enqueue_run(f"low-{n}", ws="quiet")
    broker_driver.enqueue_run("later", ws="loud", cls=ReadyClass.BACKGROUND, priority=100)
    taken = names(broker_driver.claim(want=4))
    assert sorted(each.split("-")[0] for each in taken) == ["high", "high", "low", "low"]
    assert names(broker_driver.claim(want=9))[-1] == "later"


def test_a_released_session_keeps_priority_and_place(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a", priority=3)
    broker_driver.enqueue_run("b", priority=3)
    token = broker_driver.claim().sessions[0].token
    broker_driver.release("a", token)
    assert names(broker_driver.claim(want=2)) == ["a", "b"]


def test_requeued_session_uses_next_run_priority(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a", priority=100)
    broker_driver.enqueue_run("b", priority=3)
    token = broker_driver.claim().sessions[0].token
    broker_driver.free("a", token, TargetPlacement.READY, ready_class=ReadyClass.INTERACTIVE, priority=1)
    assert names(broker_driver.claim(want=2)) == ["b", "a"]
    broker_driver.recover("c", "x" * 32, TargetPlacement.READY, ready_class=ReadyClass.INTERACTIVE, priority=1)
    broker_driver.enqueue_run("d", priority=2)
    assert names(broker_driver.claim(want=2)) == ["d", "c"]


def test_ensure_corrects_priority(broker_driver: BrokerDriver) -> None:
    """After the first run is cancelled, reconciliation supplies the priority of the next."""
    broker_driver.enqueue_run("a", priority=100)
    broker_driver.enqueue_run("b")
    broker_driver.ensure("a", priority=-1)
    broker_driver.audit()
    assert names(broker_driver.claim(want=2)) == ["b", "a"]


def test_priorities_keep_the_order_of_age_after_a_rebuild(broker_driver: BrokerDriver) -> None:
    """Rebuilt scores are timestamps. Adding a priority must not lose their precision."""
    base = 1.8e9 - 1e10
    for n in (2, 0, 1):
        broker_driver.ensure(f"s{n}", priority=100, score=base + n)
    broker_driver.ensure("first", priority=0, score=base - 1000)
    broker_driver.ensure("exact", score=base - 2000.1234567)  # The set and the hash must store identical scores.
    broker_driver.audit()
    assert names(broker_driver.claim(want=9)) == ["s0", "s1", "s2", "exact", "first"]
