"""Tests for cordons on absent and restarted workers."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.errors import Conflict, NotFound, Unavailable
from oah.services.fleet import cordons
from tests.support.mocks.worker_doubles import Scripted

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)
W1 = WorkerReport(
    id=WorkerId("w.1"), name="w", host="ant", pid=1, pool="default", profiles=("shell",), state=WorkerState.BUSY,
    slots=4, busy=1, parked=0, cordoned=False, draining=False, version="1", started_at=BEGIN,
)  # fmt: skip
W2 = replace(W1, id=WorkerId("w.2"), started_at=BEGIN + timedelta(minutes=1))
KEPT = Cordon(host="ant", name="w", pool="default", worker_id=W1.id, by="op", at=BEGIN)
ELSEWHERE = replace(KEPT, host="bee", worker_id=WorkerId("w.7"))


def stores(*kept: Cordon, alive: list[WorkerReport]) -> tuple[Scripted, Scripted]:
    store = Scripted(list_cordons=[list(kept)], cordon_workers=[None], uncordon_workers=[None])
    return store, Scripted(
        list_workers=[alive],
        find_workers=[lambda named: [each for each in alive if named in (each.id, each.name)]],
        notify_workers=[Unavailable("away")],
    )


def test_cordon_targets_latest_incarnation_despite_lost_hint() -> None:
    store, broker = stores(alive=[W1, W2])
    assert cordons.cordon(store, broker, "w", duration=timedelta(hours=1), by="op") == cordons.CordonResult(W2.id, "w")
    assert store.calls[-1] == ("cordon_workers", ([W2],), {"duration": timedelta(hours=1), "by": "op"})


def test_absent_worker_can_be_uncordoned() -> None:
    for named in ("w", "w.1"):
        store, broker = stores(KEPT, alive=[])
        assert cordons.uncordon(store, broker, named, by="op") == cordons.CordonResult(W1.id, "w", alive=False)
        assert store.calls[-1] == ("uncordon_workers", ([], [KEPT]), {"by": "op"})
    with pytest.raises(NotFound):
        cordons.uncordon(*stores(KEPT, alive=[]), "nobody", by="op")
    with pytest.raises(Conflict) as caught:
        cordons.uncordon(*stores(KEPT, ELSEWHERE, alive=[]), "w", by="op")
    assert caught.value.code == "ambiguous_worker"
    assert cordons.uncordon(*stores(KEPT, ELSEWHERE, alive=[]), "w.7", by="op").worker_id == "w.7"


def test_uncordon_by_old_id_reaches_successor() -> None:
    store, broker = stores(KEPT, alive=[W2])
    assert cordons.uncordon(store, broker, "w.1", by="op") == cordons.CordonResult(W2.id, "w")
    assert store.calls[-1][1] == ([W2], [])


def test_pool_uncordon_includes_absent_workers() -> None:
    store, broker = stores(KEPT, ELSEWHERE, alive=[W2])
    notified = cordons.uncordon_pool(store, broker, "default", by="op")
    assert [(each.worker_id, each.alive) for each in notified] == [("w.2", True), ("w.7", False)]
    assert [each.alive for each in cordons.uncordon_pool(*stores(KEPT, alive=[]), "default", by="op")] == [False]
    with pytest.raises(NotFound):
        cordons.uncordon_pool(*stores(alive=[W2]), "gpu", by="op")
    assert [alive for _, alive in cordons.list_cordons_with_liveness(*stores(KEPT, ELSEWHERE, alive=[W2]))] == [
        True,
        False,
    ]
