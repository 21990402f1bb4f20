"""Test the start order across agents, hosts, pools, slot weights and warm sessions."""

from collections import Counter
from datetime import timedelta

import pytest

from oah.core.model.dispatch.group import Group, GroupKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import READY_CLASS_ORDER, ReadyClass
from oah.core.policy.dispatch.claim_order import ClaimOrderRules, build_class_cycle
from oah.ports.broker.protocol import BindRequest, GroupCap, TargetPlacement, WakeKind, WorkspaceLimit
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, W1, W2, WS, BrokerDriver

CODEX = Lane("pool", "codex")
LANES = (LANE, Lane("pool", "python"), CODEX)
CYCLE = build_class_cycle(ClaimOrderRules())
HEAVY = (("codex", 2),)
LEASE = timedelta(hours=1)
"""A claim passes over a parked session whose lease has expired."""


def search(*lanes: Lane) -> tuple[tuple[Lane, ReadyClass], ...]:
    return tuple((lane, ready_class) for ready_class in READY_CLASS_ORDER for lane in lanes)


def claim(driver: BrokerDriver, want: int, *, lanes=LANES, **more) -> list[str]:
    reply = driver.claim(want=want, lease=LEASE, order=search(*lanes), turns=CYCLE, **more)
    return [each.session_id for each in reply.sessions]


def count_groups(sessions: list[str]) -> Counter[str]:
    return Counter(name.partition("-")[0] for name in sessions)


def set_weight(driver: BrokerDriver, workspace: str, weight: int) -> None:
    driver.broker.set_workspace_limits(driver.epoch, [WorkspaceLimit(WorkspaceId(workspace), weight)])


def park(driver: BrokerDriver, session: str) -> str:
    token = driver.take(session, lease=LEASE)
    driver.free(session, token, TargetPlacement.PARKED)
    return token


def test_priority_and_age_count_across_agents(broker_driver: BrokerDriver) -> None:
    for n, priority in enumerate((0, 0, 0, 100, 0, -5, 100, 0)):
        broker_driver.enqueue_run(f"s{n}", lane=LANES[n % 3], priority=priority)
    assert claim(broker_driver, 8) == ["s3", "s6", "s0", "s1", "s2", "s4", "s7", "s5"]


def test_weights_count_across_agents(broker_driver: BrokerDriver) -> None:
    set_weight(broker_driver, "a", 3)
    for n in range(40):
        broker_driver.enqueue_run(f"a-{n}", ws="a")
        broker_driver.enqueue_run(f"b-{n}", ws="b", lane=LANES[1 + n % 2])
    assert count_groups(claim(broker_driver, 40)) == {"a": 30, "b": 10}


def test_weights_count_in_a_lane_that_other_work_outpaces(broker_driver: BrokerDriver) -> None:
    set_weight(broker_driver, "a", 3)
    slow = []
    for n in range(20):
        for workspace in "ab":
            broker_driver.enqueue_run(f"{workspace}-{n}", ws=workspace, lane=CODEX)
    for n in range(20):
        for fast in range(3):
            broker_driver.enqueue_run(f"c-{n}-{fast}", ws="c")
        claim(broker_driver, 3, lanes=[LANE], worker=W2)
        slow += claim(broker_driver, 1, lanes=[CODEX])
    assert count_groups(slow) == {"a": 15, "b": 5}


def test_routing_a_session_to_its_host_costs_no_turn(broker_driver: BrokerDriver) -> None:
    for n in range(20):
        broker_driver.enqueue_run(f"a-{n}", ws="a")
        broker_driver.enqueue_run(f"b-{n}", ws="b", lane=CODEX)
    started = []
    for _ in range(4):
        for each in broker_driver.claim(W2, want=4, order=search(LANE, CODEX)).sessions:
            if each.session_id.startswith("a-"):
                bind = BindRequest(each.session_id, each.token, INTERACTIVE, "beef", timedelta(minutes=1))
                broker_driver.broker.bind(broker_driver.epoch, [bind])
            else:
                started.append(each.session_id)
        started += claim(broker_driver, 4, lanes=[LANE, CODEX, LANE.with_host("beef")])
    counts = count_groups(started)
    assert abs(counts["a"] - counts["b"]) <= 1, counts


def test_worker_of_several_pools_starves_none(broker_driver: BrokerDriver) -> None:
    other = Lane("other", "shell")
    set_weight(broker_driver, "a", 3)
    for n in range(20):
        broker_driver.enqueue_run(f"a-{n}", ws="a")
        broker_driver.enqueue_run(f"b-{n}", ws="b", lane=other)
    assert count_groups(claim(broker_driver, 20, lanes=[LANE, other])) == {"a": 15, "b": 5}


def test_scores_of_an_earlier_release_starve_no_workspace(broker_driver: BrokerDriver) -> None:
    """Releases up to 0.12.0 have no clock for the pool, and each of their rings has its own scale."""
    for n in range(10):
        for workspace, lane in (("a", LANE), ("b", LANE), ("c", CODEX)):
            broker_driver.enqueue_run(f"{workspace}-{n}", ws=workspace, lane=lane)
    broker_driver.client.zadd("oah:{0}:ring:pool/shell:interactive", {"a": 1e6, "b": 1e6 + 0.5})
    for n in range(10):
        broker_driver.enqueue_run(f"d-{n}", ws="d")
    assert count_groups(claim(broker_driver, 20)) == dict.fromkeys("abcd", 5)


def test_lost_clock_starves_no_workspace(broker_driver: BrokerDriver) -> None:
    broker_driver.client.hset("oah:{0}:ws:a", "pool interactive", 1e6)
    for n in range(10):
        broker_driver.enqueue_run(f"a-{n}", ws="a")
        broker_driver.enqueue_run(f"b-{n}", ws="b", lane=CODEX)
    assert count_groups(claim(broker_driver, 10))["a"] >= 4


def test_class_without_work_gives_its_turns_to_the_others_in_proportion(broker_driver: BrokerDriver) -> None:
    for n in range(20):
        broker_driver.enqueue_run(f"interactive-{n}")
        broker_driver.enqueue_run(f"background-{n}", cls=BACKGROUND)
    assert count_groups(claim(broker_driver, 18)) == {"interactive": 16, "background": 2}


@pytest.mark.parametrize(
    ("warm", "cold"), [({"cls": BACKGROUND}, {}), ({}, {"priority": 1}), ({}, {"ws": "other"})], ids=str
)
def test_warm_session_yields_to_a_class_a_priority_or_a_turn(broker_driver: BrokerDriver, warm, cold) -> None:
    park(broker_driver, "warm")
    broker_driver.enqueue_run("warm", **warm)
    broker_driver.enqueue_run("cold", **cold)
    assert claim(broker_driver, 2) == ["cold", "warm"]


def test_warm_backlog_overtakes_a_cold_session_eight_times(broker_driver: BrokerDriver) -> None:
    token = park(broker_driver, "warm")
    broker_driver.enqueue_run("cold-1")
    broker_driver.enqueue_run("cold-2", lane=CODEX)
    started = []
    for _ in range(18):
        broker_driver.free("warm", token, TargetPlacement.PARKED, ready_class=INTERACTIVE, priority=0)
        started += claim(broker_driver, 1)
    assert started == [*["warm"] * 8, "cold-1", *["warm"] * 8, "cold-2"]


def test_crowd_of_waiting_warm_sessions_gets_no_further_member(broker_driver: BrokerDriver) -> None:
    tokens = {f"warm-{n}": park(broker_driver, f"warm-{n}") for n in range(64)}
    broker_driver.enqueue_run("cold")
    for session in tokens:
        broker_driver.enqueue_run(session)
    for _ in range(10):
        [session] = claim(broker_driver, 1)
        broker_driver.free(session, tokens[session], TargetPlacement.PARKED, ready_class=INTERACTIVE)
    assert claim(broker_driver, 2)[1] == "cold"


def test_session_keeps_its_age_and_priority_when_its_warm_agent_stops(broker_driver: BrokerDriver) -> None:
    token = park(broker_driver, "warm")
    for session in ("older", "warm", "younger"):
        broker_driver.enqueue_run(session, priority=5)
    broker_driver.free("warm", token, TargetPlacement.IDLE)
    assert claim(broker_driver, 3) == ["older", "warm", "younger"]


@pytest.mark.parametrize("kind", ["workspace", "profile"])
def test_room_under_a_cap_wakes_a_worker_for_a_warm_session(broker_driver: BrokerDriver, kind: str) -> None:
    park(broker_driver, "warm")
    token = broker_driver.take("busy")
    if kind == "workspace":
        broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WS, max_active=1)])
    else:
        broker_driver.broker.set_group_caps(broker_driver.epoch, [GroupCap(Group(GroupKind.PROFILE, "shell"), 1)])
    broker_driver.enqueue_run("warm")
    assert claim(broker_driver, 1) == []
    broker_driver.client.delete("oah:{0}:wake:pool/shell")
    broker_driver.free("busy", token, TargetPlacement.IDLE)
    assert broker_driver.broker.wait(W1, [LANE], timeout=timedelta(seconds=1)) is WakeKind.WORK


@pytest.mark.parametrize("is_warm", [True, False])
def test_session_takes_the_priority_of_a_run_that_goes_first(broker_driver: BrokerDriver, *, is_warm: bool) -> None:
    if is_warm:
        park(broker_driver, "s")
    broker_driver.enqueue_run("other", priority=50)
    broker_driver.enqueue_run("later", priority=50)
    broker_driver.enqueue_run("s")
    broker_driver.enqueue_run("s", priority=100)
    assert claim(broker_driver, 1) == ["other"]
    broker_driver.enqueue_run("s", priority=100, is_first=True)
    assert claim(broker_driver, 1) == ["s"]


def test_heavy_session_that_is_next_ends_the_claim(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("light-1")
    broker_driver.enqueue_run("heavy", lane=CODEX)
    broker_driver.enqueue_run("light-2")
    reply = broker_driver.claim(want=2, order=search(*LANES), slots=2, weights=HEAVY)
    assert ([each.session_id for each in reply.sessions], reply.slots_needed, reply.more_left) == (["light-1"], 2, True)
    [heavy] = broker_driver.claim(want=2, order=search(*LANES), slots=2, weights=HEAVY).sessions
    assert (heavy.session_id, heavy.slots) == (SessionId("heavy"), 2)


def test_lent_slots_go_to_lighter_sessions_and_the_heavy_one_keeps_its_place(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("heavy", lane=CODEX)
    broker_driver.enqueue_run("light-1")
    broker_driver.enqueue_run("light-2")
    assert claim(broker_driver, 1, slots=1, weights=HEAVY, lends=True) == ["light-1"]
    assert claim(broker_driver, 2, slots=2, weights=HEAVY, lends=True) == ["heavy"]
