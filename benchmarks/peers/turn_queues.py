"""Drain a queue of agents' turns, and print the turns per second. Runs in the peers' environment, without OAH.

Usage: `python -m benchmarks.peers.turn_queues NAME URL TURNS SLOTS`.
"""

import asyncio
import logging
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from benchmarks import workload
from benchmarks.peers.turn_records import open_records

_DBOS_POLL_SECONDS = 0.01
"""DBOS fills free slots only when it polls. Its default of one second would limit the rate to the number of slots."""
_SPANS: dict[int, tuple[float, float]] = {}
"""The start and the end of each turn."""


@contextmanager
def _timed(turn: int) -> Iterator[None]:
    began = time.monotonic()
    yield
    _SPANS[turn] = (began, time.monotonic())


def _session_of(turn: int, slots: int) -> int:
    return turn % (workload.SESSIONS_PER_SLOT * slots)


async def drain_pgqueuer(url: str, turns: int, slots: int) -> None:
    """Use one process of `slots` coroutines. PgQueuer has no order per key."""
    import asyncpg
    from pgqueuer import PgQueuer
    from pgqueuer.db import AsyncpgDriver
    from pgqueuer.domain.types import QueueExecutionMode

    connection = await asyncpg.connect(url)
    app = PgQueuer(AsyncpgDriver(connection))
    await app.qm.queries.install()
    async with open_records(url, turns) as records:

        async def job(job: Any) -> None:
            turn = int(job.payload.partition(b" ")[0])
            with _timed(turn):
                await records.run_turn(turn, _session_of(turn, slots))

        app.entrypoint("turn")(job)
        for turn in range(turns):
            await app.qm.queries.enqueue("turn", f"{turn} {workload.PAYLOAD}".encode())
        await connection.execute("ANALYZE pgqueuer")
        await app.qm.run(mode=QueueExecutionMode.drain, batch_size=slots // 2, max_concurrent_tasks=slots)
    await connection.close()


async def drain_procrastinate(url: str, turns: int, slots: int) -> None:
    """Use one process of `slots` coroutines, and a lock for each session."""
    import procrastinate

    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url))
    async with app.open_async(), open_records(url, turns) as records:

        async def job(turn: int, text: str) -> None:
            with _timed(turn):
                await records.run_turn(turn, _session_of(turn, slots))

        task = app.task(name="turn")(job)
        await app.schema_manager.apply_schema_async()
        for turn in range(turns):
            await task.configure(lock=str(_session_of(turn, slots))).defer_async(turn=turn, text=workload.PAYLOAD)
        await app.connector.execute_query_async("ANALYZE procrastinate_jobs")
        while len(_SPANS) < turns:  # A worker also stops when all remaining jobs are locked.
            await app.run_worker_async(concurrency=slots, wait=False)


async def drain_dbos(url: str, turns: int, slots: int) -> None:
    """Use a queue with one partition for each session. A turn is a workflow without durable steps."""
    from dbos import DBOS, SetEnqueueOptions

    loop = asyncio.get_running_loop()

    def drain(job: Callable[[int, str], None]) -> None:
        DBOS(config={"name": "turns", "system_database_url": url, "log_level": "ERROR"})
        workflow = DBOS.workflow()(job)
        DBOS.launch()
        handles = []
        for turn in range(turns):  # The turns wait until their queue is registered.
            with SetEnqueueOptions(queue_partition_key=str(_session_of(turn, slots))):
                handles.append(DBOS.enqueue_workflow("turns", workflow, turn, workload.PAYLOAD))
        DBOS.register_queue(
            "turns", worker_concurrency=slots, partition_concurrency=1, polling_interval_sec=_DBOS_POLL_SECONDS
        )
        for handle in handles:
            handle.get_result()
        DBOS.destroy()

    async with open_records(url, turns) as records:

        def job(turn: int, text: str) -> None:
            with _timed(turn):
                asyncio.run_coroutine_threadsafe(records.run_turn(turn, _session_of(turn, slots)), loop).result()

        await asyncio.to_thread(drain, job)


def main(name: str, url: str, turns: int, slots: int) -> None:
    """Drain one system's queue, and print the rate from the first start to the last end."""
    import uvloop

    drain = {"DBOS": drain_dbos, "PgQueuer": drain_pgqueuer, "Procrastinate": drain_procrastinate}[name]
    uvloop.run(drain(url, turns, slots))
    if len(_SPANS) != turns:
        raise RuntimeError(f"only {len(_SPANS)} of {turns} turns ran")
    starts, ends = zip(*_SPANS.values(), strict=True)
    print(turns / (max(ends) - min(starts)))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
