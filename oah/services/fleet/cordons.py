"""Cordon and uncordon workers by name. Cordons are stored in SQL, so they survive worker restarts."""

from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.errors import Conflict, NotFound
from oah.ports.broker.protocol import Broker
from oah.ports.store.fleet.cordons import CordonStore
from oah.services.fleet.commands import find_pool_workers, find_worker, notify_workers


@dataclass(frozen=True, slots=True)
class CordonResult:
    """A worker that was cordoned or uncordoned. `alive` is true if it was running and was sent a command."""

    worker_id: WorkerId
    name: str
    alive: bool = True


def cordon(store: CordonStore, broker: Broker, named: str, *, duration: timedelta | None, by: str) -> CordonResult:
    """Cordon a worker for the duration `duration`, or indefinitely if that is None.

    Raises `NotFound`, `Conflict` (`ambiguous_worker`) or `Unavailable`.
    """
    return _cordon(store, broker, [find_worker(broker, named)], duration=duration, by=by)[0]


def cordon_pool(
    store: CordonStore, broker: Broker, pool: str, *, duration: timedelta | None, by: str
) -> list[CordonResult]:
    """Cordon a pool's live workers. Raises `NotFound` or `Unavailable`."""
    return _cordon(store, broker, find_pool_workers(broker, pool), duration=duration, by=by)


def uncordon(store: CordonStore, broker: Broker, named: str, *, by: str) -> CordonResult:
    """Uncordon a worker and cancel any drain that has not yet stopped it.

    If the worker is not running, this removes its stored cordon. Raises the same errors as `cordon`.
    """
    try:
        return _uncordon(store, broker, [find_worker(broker, named)], [], by=by)[0]
    except NotFound:
        gone = [each for each in store.list_cordons() if named in (each.name, each.worker_id)]
        if not gone:
            raise
    if len(gone) > 1:
        hosts = ", ".join(each.host for each in gone[:5])
        raise Conflict(
            f"cordoned workers on {len(gone)} hosts are named '{named[:80]}': {hosts}",
            code="ambiguous_worker",
            hint="use the worker's id from `oah worker cordons`",
        )
    alive = [each for each in broker.find_workers(gone[0].name) if each.host == gone[0].host]
    if alive:  # the caller used an earlier incarnation's ID
        return _uncordon(store, broker, [max(alive, key=lambda each: each.started_at)], [], by=by)[0]
    return _uncordon(store, broker, [], gone, by=by)[0]


def uncordon_pool(store: CordonStore, broker: Broker, pool: str, *, by: str) -> list[CordonResult]:
    """Uncordon a pool's live workers and remove its stored cordons. Raises `NotFound` or `Unavailable`."""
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
    """Return each active cordon and whether its worker is alive. Raises `Unavailable`."""
    live_names = {(each.host, each.name) for each in broker.list_workers()}
    return [(each, (each.host, each.name) in live_names) for each in store.list_cordons()]


def _cordon(
    store: CordonStore, broker: Broker, workers: list[WorkerReport], *, duration: timedelta | None, by: str
) -> list[CordonResult]:
    store.cordon_workers(workers, duration=duration, by=by)
    notify_workers(broker, [each.id for each in workers])
    return [CordonResult(each.id, each.name) for each in workers]


def _uncordon(
    store: CordonStore, broker: Broker, workers: list[WorkerReport], gone: list[Cordon], *, by: str
) -> list[CordonResult]:
    store.uncordon_workers(workers, gone, by=by)
    notify_workers(broker, [each.id for each in workers])
    results = [CordonResult(each.id, each.name) for each in workers]
    return [*results, *(CordonResult(each.worker_id, each.name, alive=False) for each in gone)]
