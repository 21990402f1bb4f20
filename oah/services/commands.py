"""Speak to one worker: a row in SQL that it takes, and a hint that tells it to look."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from oah.core.model.drain import DrainOptions
from oah.core.model.ids import WorkerId
from oah.core.model.worker import WorkerReport
from oah.errors import Conflict, NotFound, Unavailable
from oah.ports.broker import Broker
from oah.ports.commands import CommandKind, CommandStore

DEFAULT_DRAIN = DrainOptions()
"""As the worker's own settings have it."""


def find_worker(broker: Broker, named: str) -> WorkerReport:
    """A live worker by id or by name: of a name the latest incarnation, for one that was killed is still in the
    registry for a while. Raises NotFound, Conflict (a name that workers of several hosts have), Unavailable."""
    found = [report for report in broker.list_workers() if named in (report.id, report.name)]
    hosts = sorted({report.host for report in found})
    if len(hosts) > 1:
        raise Conflict(
            f"workers of {len(hosts)} hosts are named '{named[:80]}': {', '.join(hosts[:5])}",
            code="ambiguous_worker",
            hint="say its id: `oah worker list`",
        )
    if not found:
        raise NotFound(f"no worker '{named[:80]}' is alive", hint="`oah worker list` shows who is")
    return max(found, key=lambda report: report.started_at)


def find_pool_workers(broker: Broker, pool: str) -> list[WorkerReport]:
    """Those of a pool that are alive now. Raises NotFound, Unavailable."""
    reports = sorted((each for each in broker.list_workers() if each.pool == pool), key=lambda each: each.id)
    if not reports:
        raise NotFound(f"no worker of pool '{pool[:80]}' is alive", hint="`oah worker list` shows who is")
    return reports


def send_command(
    store: CommandStore, broker: Broker, named: str, kind: CommandKind, *, by: str, drain: DrainOptions = DEFAULT_DRAIN
) -> WorkerReport:
    """The row is committed before this returns. Raises NotFound, Unavailable."""
    report = find_worker(broker, named)
    send_commands(store, broker, [report.id], kind, by=by, drain=drain)
    return report


def send_pool_command(
    store: CommandStore, broker: Broker, pool: str, kind: CommandKind, *, by: str, drain: DrainOptions = DEFAULT_DRAIN
) -> list[WorkerReport]:
    """The same to every worker of a pool that is alive now. Raises NotFound, Unavailable."""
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
    """A row each, then one hint to all: they read their rows within a second wherever they run, or at their next
    heartbeat should the hint be lost. ``drain``: of a drain, how long and what then. Raises Unavailable."""
    data = drain.to_payload() if kind is CommandKind.DRAIN else None
    for worker_id in workers:
        store.send_worker_command(worker_id, kind, by=by, data=data)
    notify_workers(broker, workers)


def notify_workers(broker: Broker, workers: Sequence[WorkerId]) -> None:
    """There are commands for these. They find them without it, later."""
    with contextlib.suppress(Unavailable):
        broker.notify_workers(list(workers), quick=True)
