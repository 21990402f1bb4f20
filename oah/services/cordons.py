"""Cordon and uncordon workers by their names: kept in SQL for those who come after them, and told to who is alive."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.cordon import Cordon
from oah.core.model.ids import WorkerId
from oah.core.model.worker import WorkerReport
from oah.errors import Conflict, NotFound
from oah.ports.broker import Broker
from oah.ports.cordons import CordonStore
from oah.services.commands import find_pool_workers, find_worker, notify_workers


@dataclass(frozen=True, slots=True)
class CordonResult:
    """A worker whose cordon was made or taken back. `alive`: it has a command; else nobody was there to be told."""

    worker_id: WorkerId
    name: str
    alive: bool = True


def cordon(store: CordonStore, broker: Broker, named: str, *, lasting: timedelta | None, by: str) -> CordonResult:
    """`lasting`: from now on; None: until it is uncordoned. Raises NotFound, Conflict ``ambiguous_worker``,
    Unavailable."""
    return _cordon(store, broker, [find_worker(broker, named)], lasting=lasting, by=by)[0]


def cordon_pool(
    store: CordonStore, broker: Broker, pool: str, *, lasting: timedelta | None, by: str
) -> list[CordonResult]:
    """Those that are alive now. Raises NotFound, Unavailable."""
    return _cordon(store, broker, find_pool_workers(broker, pool), lasting=lasting, by=by)


def uncordon(store: CordonStore, broker: Broker, named: str, *, by: str) -> CordonResult:
    """Also the end of a drain that has not ended the worker. Of one that is gone, what was kept for the next one.
    Raises as `cordon`."""
    try:
        return _uncordon(store, broker, [find_worker(broker, named)], [], by=by)[0]
    except NotFound:
        gone = [each for each in store.list_cordons() if named in (each.name, each.worker_id)]
        if not gone:
            raise
    if len(gone) > 1:
        hosts = ", ".join(each.host for each in gone[:5])
        raise Conflict(
            f"workers of {len(gone)} hosts that are named '{named[:80]}' are cordoned: {hosts}",
            code="ambiguous_worker",
            hint="say its id: `oah worker cordons`",
        )
    alive = [each for each in broker.list_workers() if (each.host, each.name) == (gone[0].host, gone[0].name)]
    if alive:  # it was named by the id of an earlier life
        return _uncordon(store, broker, [max(alive, key=lambda each: each.started_at)], [], by=by)[0]
    return _uncordon(store, broker, [], gone, by=by)[0]


def uncordon_pool(store: CordonStore, broker: Broker, pool: str, *, by: str) -> list[CordonResult]:
    """Its workers, and what is kept for those that will come. Raises NotFound, Unavailable."""
    stored = store.list_cordons(pool)
    try:
        alive = find_pool_workers(broker, pool)
    except NotFound:
        if not stored:
            raise
        alive = []
    live_names = {(each.host, each.name) for each in alive}
    return _uncordon(store, broker, alive, [each for each in stored if (each.host, each.name) not in live_names], by=by)


def list_cordons_with_liveness(store: CordonStore, broker: Broker) -> list[tuple[Cordon, bool]]:
    """All that stand, and whether a worker of that name is alive. Raises Unavailable."""
    live_names = {(each.host, each.name) for each in broker.list_workers()}
    return [(each, (each.host, each.name) in live_names) for each in store.list_cordons()]


def _cordon(
    store: CordonStore, broker: Broker, workers: list[WorkerReport], *, lasting: timedelta | None, by: str
) -> list[CordonResult]:
    store.cordon_workers(workers, lasting=lasting, by=by)
    notify_workers(broker, [each.id for each in workers])
    return [CordonResult(each.id, each.name) for each in workers]


def _uncordon(
    store: CordonStore, broker: Broker, workers: list[WorkerReport], gone: list[Cordon], *, by: str
) -> list[CordonResult]:
    store.uncordon_workers(workers, gone, by=by)
    notify_workers(broker, [each.id for each in workers])
    results = [CordonResult(each.id, each.name) for each in workers]
    return [*results, *(CordonResult(each.worker_id, each.name, alive=False) for each in gone)]
