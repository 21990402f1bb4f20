"""Test detection and removal of orphaned ready-set entries on every Redis backend."""

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import Placement
from oah.ports.broker.protocol import WorkspaceLimit
from oah.ports.broker.ready_sets import EntryConsistency, ReadyEntry, ReadySet
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, WS, BrokerDriver

AGES = ReadySet(LANE, INTERACTIVE)
TAKEN_FROM = ReadySet(LANE, INTERACTIVE, WS)
SINCE = "oah:{0}:ready:since:pool/shell:interactive"
READY = "oah:{0}:ready:pool/shell:interactive:ws"


def entries(
    broker_driver: BrokerDriver, where: ReadySet = AGES, *, first: int = 0, limit: int = 1000
) -> dict[str, EntryConsistency]:
    found = broker_driver.broker.list_ready_entries(broker_driver.epoch, where, first=first, limit=limit)
    assert {each.ready_set for each in found} <= {where}
    return {each.session_id: each.fit for each in found}


def remove_strays(broker_driver: BrokerDriver, where: ReadySet, *sessions: str) -> int:
    listed = broker_driver.broker.list_ready_entries(broker_driver.epoch, where, first=0, limit=1000)
    return broker_driver.broker.remove_stray_entries(
        broker_driver.epoch, [each for each in listed if not sessions or each.session_id in sessions]
    )


def test_ready_sets_lists_nonempty_sets(broker_driver: BrokerDriver) -> None:
    assert broker_driver.broker.list_ready_sets() == []
    broker_driver.enqueue_run("a")
    broker_driver.enqueue_run("b", cls=BACKGROUND, ws="other")
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WorkspaceId("full"), 1, 0)])
    broker_driver.enqueue_run("c", ws="full")
    broker_driver.claim()
    broker_driver.enqueue_run("d")
    full, other = WorkspaceId("full"), WorkspaceId("other")
    assert broker_driver.broker.list_ready_sets() == [
        ReadySet(LANE, BACKGROUND),
        ReadySet(LANE, BACKGROUND, other),
        AGES,
        ReadySet(LANE, INTERACTIVE, full),
        TAKEN_FROM,
    ]


def test_ready_entries_are_paged_by_age(broker_driver: BrokerDriver) -> None:
    for n in range(5):
        broker_driver.enqueue_run(f"s{n}")
        broker_driver.pass_time(1)
    assert list(entries(broker_driver, first=1, limit=3)) == ["s1", "s2", "s3"]
    assert (
        set(entries(broker_driver).values())
        == set(entries(broker_driver, TAKEN_FROM).values())
        == {EntryConsistency.WELL}
    )


@pytest.mark.parametrize(("where", "key"), [(AGES, SINCE), (TAKEN_FROM, READY)])
def test_stray_entries_are_removed(broker_driver: BrokerDriver, where: ReadySet, key: str) -> None:
    token = broker_driver.take("leased")
    broker_driver.enqueue_run("a")
    broker_driver.client.zadd(key, {"stray": 1, "leased": 2})
    assert entries(broker_driver, where) == {
        "stray": EntryConsistency.STRAY,
        "leased": EntryConsistency.STRAY,
        "a": EntryConsistency.WELL,
    }
    assert remove_strays(broker_driver, where) == 2
    assert entries(broker_driver, where) == {"a": EntryConsistency.WELL}
    assert broker_driver.place("leased") is Placement.LEASED and token
    assert remove_strays(broker_driver, where) == 0


def test_removing_last_stray_drops_workspace_from_ring(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a", ws="gone")
    broker_driver.client.delete("oah:{0}:session:a", "oah:{0}:session:a:queue")
    where = ReadySet(LANE, INTERACTIVE, WorkspaceId("gone"))
    assert entries(broker_driver, where) == {"a": EntryConsistency.STRAY}
    assert remove_strays(broker_driver, where) == 1 and remove_strays(broker_driver, AGES) == 1
    assert broker_driver.broker.list_ready_sets() == []
    assert broker_driver.client.zcard("oah:{0}:ring:pool/shell:interactive") == 0


@pytest.mark.parametrize("lost", [SINCE, READY, "oah:{0}:ring:pool/shell:interactive"])
def test_ensure_repairs_partly_indexed_session(broker_driver: BrokerDriver, lost: str) -> None:
    broker_driver.enqueue_run("a")
    broker_driver.client.delete(lost)
    broker_driver.client.sadd("oah:{0}:lanes", "pool/shell")
    found = {**entries(broker_driver), **entries(broker_driver, TAKEN_FROM)}
    assert found == {"a": EntryConsistency.TORN}
    assert remove_strays(broker_driver, AGES) == remove_strays(broker_driver, TAKEN_FROM) == 0
    broker_driver.ensure("a")
    assert entries(broker_driver) == entries(broker_driver, TAKEN_FROM) == {"a": EntryConsistency.WELL}


def test_reenqueued_stray_is_kept(broker_driver: BrokerDriver) -> None:
    broker_driver.client.zadd(SINCE, {"stray": 1})
    broker_driver.client.sadd("oah:{0}:lanes", "pool/shell")
    (seen,) = broker_driver.broker.list_ready_entries(broker_driver.epoch, AGES, first=0, limit=10)
    broker_driver.enqueue_run("stray")
    assert broker_driver.broker.remove_stray_entries(broker_driver.epoch, [seen]) == 0
    assert (
        broker_driver.broker.remove_stray_entries(
            broker_driver.epoch, [ReadyEntry(ReadySet(Lane("no", "lane"), INTERACTIVE), seen.session_id, seen.fit)]
        )
        == 0
    )
    assert broker_driver.broker.remove_stray_entries(broker_driver.epoch, []) == 0


def test_ensure_restores_dropped_lane(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a")
    broker_driver.client.delete(SINCE)
    broker_driver.broker.tick(broker_driver.epoch, limit=1)
    assert broker_driver.broker.list_ready_sets() == []
    broker_driver.ensure("a")
    assert broker_driver.broker.list_ready_sets() == [AGES, TAKEN_FROM]
    assert sum(depth.sessions for depth in broker_driver.broker.queue_stats().ready) == 1
