"""Send commands to workers by storing them in SQL and notifying the workers through Redis."""

import contextlib
from collections.abc import Sequence

from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.errors import Conflict, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.fleet.commands import CommandKind, CommandStore

DEFAULT_DRAIN = DrainOptions()
"""Drain options that defer to the worker's own settings."""


def find_worker(broker: Broker, named: str) -> WorkerReport:
    """Find a live worker by ID or name.

    A name resolves to its latest incarnation, because a killed worker stays in the registry for a while. Raises
    `NotFound`, `Unavailable`, or `Conflict` if the name is used on several hosts.
    """
    found = broker.find_workers(named)
    hosts = sorted({report.host for report in found})
    if len(hosts) > 1:
        raise Conflict(
            f"workers on {len(hosts)} hosts are named '{named[:80]}': {', '.join(hosts[:5])}",
            code="ambiguous_worker",
            hint="use the worker's id from `oah worker list`",
        )
    if not found:
        raise NotFound(f"no live worker matches '{named[:80]}'", hint="list live workers with `oah worker list`")
    return max(found, key=lambda report: report.started_at)


def find_pool_workers(broker: Broker, pool: str) -> list[WorkerReport]:
    """Return a pool's live workers. Raises `NotFound` if there are none, or `Unavailable`."""
    reports = sorted((each for each in broker.list_workers() if each.pool == pool), key=lambda each: each.id)
    if not reports:
        raise NotFound(f"pool '{pool[:80]}' has no live workers", hint="list live workers with `oah worker list`")
    return reports


def send_command(
    store: CommandStore, broker: Broker, named: str, kind: CommandKind, *, by: str, drain: DrainOptions = DEFAULT_DRAIN
) -> WorkerReport:
    """Commit a command for one worker and return its report. Raises the same errors as `find_worker`."""
    report = find_worker(broker, named)
    send_commands(store, broker, [report.id], kind, by=by, drain=drain)
    return report


def send_pool_command(
    store: CommandStore, broker: Broker, pool: str, kind: CommandKind, *, by: str, drain: DrainOptions = DEFAULT_DRAIN
) -> list[WorkerReport]:
    """Send a command to every live worker in a pool. Raises `NotFound` or `Unavailable`."""
    reports = find_pool_workers(broker, pool)
    send_commands(store, broker, [each.id for each in reports], kind, by=by, drain=drain)
    return reports


def send_commands(
    store: CommandStore,
    broker: Broker,
    workers: Sequence[WorkerId],
    kind: CommandKind,
    *,
    by: str,
    drain: DrainOptions = DEFAULT_DRAIN,
) -> None:
    """Store one command per worker, then notify them all.

    Workers read the command within a second, or on their next heartbeat if the notification is lost. `drain` applies
    only to drain commands. Raises `Unavailable`.
    """
    data = drain.to_payload() if kind is CommandKind.DRAIN else None
    for worker_id in workers:
        store.send_worker_command(worker_id, kind, by=by, data=data)
    notify_workers(broker, workers)


def notify_workers(broker: Broker, workers: Sequence[WorkerId]) -> None:
    """Ask workers to poll for commands. If this fails, they poll on their next heartbeat."""
    with contextlib.suppress(Unavailable):
        broker.notify_workers(list(workers), fail_fast=True)
