"""Test detection and removal of orphaned ready-set entries on every Redis backend."""

from __future__ import annotations

import pytest

from oah.core.model.ids import WorkspaceId
from oah.core.model.lane import Lane
from oah.core.model.session import Placement
from oah.ports.broker.protocol import WorkspaceLimit
from oah.ports.broker.ready_sets import EntryConsistency, ReadyEntry, ReadySet
from tests.support.broker_driver import BACKGROUND, INTERACTIVE, LANE, WS, BrokerDriver

AGES = ReadySet(LANE, INTERACTIVE)
TAKEN_FROM = ReadySet(LANE, INTERACTIVE, WS)
SINCE = "oah:{0}:ready:since:pool/shell:interactive"
READY = "oah:{0}:ready:pool/shell:interactive:ws"


def entries(
    desk: BrokerDriver, where: ReadySet = AGES, *, first: int = 0, limit: int = 1000
) -> dict[str, EntryConsistency]:
    found = desk.broker.list_ready_entries(desk.epoch, where, first=first, limit=limit)
    assert {each.ready_set for each in found} <= {where}
    return {each.session_id: each.fit for each in found}


def remove_strays(desk: BrokerDriver, where: ReadySet, *sessions: str) -> int:
    listed = desk.broker.list_ready_entries(desk.epoch, where, first=0, limit=1000)
    return desk.broker.remove_stray_entries(
        desk.epoch, [each for each in listed if not sessions or each.session_id in sessions]
    )


def test_ready_sets_lists_nonempty_sets(desk: BrokerDriver) -> None:
    assert desk.broker.list_ready_sets() == []
    desk.hear("a")
    desk.hear("b", cls=BACKGROUND, ws="other")
    desk.broker.set_workspace_limits(desk.epoch, [WorkspaceLimit(WorkspaceId("full"), 1, 0)])
    desk.hear("c", ws="full")
    desk.claim()
    desk.hear("d")
    full, other = WorkspaceId("full"), WorkspaceId("other")
    assert desk.broker.list_ready_sets() == [
        ReadySet(LANE, BACKGROUND),
        ReadySet(LANE, BACKGROUND, other),
        AGES,
        ReadySet(LANE, INTERACTIVE, full),
        TAKEN_FROM,
    ]


def test_ready_entries_are_paged_by_age(desk: BrokerDriver) -> None:
    for n in range(5):
        desk.hear(f"s{n}")
        desk.pass_time(1)
    assert list(entries(desk, first=1, limit=3)) == ["s1", "s2", "s3"]
    assert set(entries(desk).values()) == set(entries(desk, TAKEN_FROM).values()) == {EntryConsistency.WELL}


@pytest.mark.parametrize(("where", "key"), [(AGES, SINCE), (TAKEN_FROM, READY)])
def test_stray_entries_are_removed(desk: BrokerDriver, where: ReadySet, key: str) -> None:
    token = desk.take("leased")
    desk.hear("a")
    desk.client.zadd(key, {"stray": 1, "leased": 2})
    assert entries(desk, where) == {
        "stray": EntryConsistency.STRAY,
        "leased": EntryConsistency.STRAY,
        "a": EntryConsistency.WELL,
    }
    assert remove_strays(desk, where) == 2
    assert entries(desk, where) == {"a": EntryConsistency.WELL}
    assert desk.place("leased") is Placement.LEASED and token, "where it stands is not touched"
    assert remove_strays(desk, where) == 0


def test_removing_last_stray_drops_workspace_from_ring(desk: BrokerDriver) -> None:
    desk.hear("a", ws="gone")
    desk.client.delete("oah:{0}:session:a", "oah:{0}:session:a:queue")
    where = ReadySet(LANE, INTERACTIVE, WorkspaceId("gone"))
    assert entries(desk, where) == {"a": EntryConsistency.STRAY}
    assert remove_strays(desk, where) == 1 and remove_strays(desk, AGES) == 1
    assert desk.broker.list_ready_sets() == []
    assert desk.client.zcard("oah:{0}:ring:pool/shell:interactive") == 0


@pytest.mark.parametrize("lost", [SINCE, READY, "oah:{0}:ring:pool/shell:interactive"])
def test_ensure_repairs_partly_indexed_session(desk: BrokerDriver, lost: str) -> None:
    desk.hear("a")
    desk.client.delete(lost)
    desk.client.sadd("oah:{0}:lanes", "pool/shell")
    found = {**entries(desk), **entries(desk, TAKEN_FROM)}
    assert found == {"a": EntryConsistency.TORN}
    assert remove_strays(desk, AGES) == remove_strays(desk, TAKEN_FROM) == 0, "its record stands"
    desk.ensure("a")
    assert entries(desk) == entries(desk, TAKEN_FROM) == {"a": EntryConsistency.WELL}


def test_reenqueued_stray_is_kept(desk: BrokerDriver) -> None:
    desk.client.zadd(SINCE, {"stray": 1})
    desk.client.sadd("oah:{0}:lanes", "pool/shell")
    (seen,) = desk.broker.list_ready_entries(desk.epoch, AGES, first=0, limit=10)
    desk.hear("stray")
    assert desk.broker.remove_stray_entries(desk.epoch, [seen]) == 0
    assert (
        desk.broker.remove_stray_entries(
            desk.epoch, [ReadyEntry(ReadySet(Lane("no", "lane"), INTERACTIVE), seen.session_id, seen.fit)]
        )
        == 0
    )
    assert desk.broker.remove_stray_entries(desk.epoch, []) == 0


def test_ensure_restores_dropped_lane(desk: BrokerDriver) -> None:
    desk.hear("a")
    desk.client.delete(SINCE)
    desk.broker.tick(desk.epoch, limit=1)
    assert desk.broker.list_ready_sets() == []
    desk.ensure("a")
    assert desk.broker.list_ready_sets() == [AGES, TAKEN_FROM]
    assert sum(depth.sessions for depth in desk.broker.queue_stats().ready) == 1
