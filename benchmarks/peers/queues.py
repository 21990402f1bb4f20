"""Measure one Python queue and print JSON. Runs in the peers' environment, without OAH.

Usage: `python -m benchmarks.peers.queues NAME URL JOBS SLOTS`.
"""

import asyncio
import json
import logging
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from statistics import median
from typing import Any

from benchmarks.workload import IDLE_GAP_SECONDS, PAYLOAD, RUNS_PER_SESSION

STARTED_AT = [0.0] * 100_000
"""Start time by job number."""


def noop(number: int, text: str) -> None:
    """Record when the job started."""
    STARTED_AT[number] = time.monotonic()


async def measure_pgqueuer(url: str, jobs: int, slots: int) -> dict[str, float]:
    """Drain a queue with one process of `slots` coroutines. PgQueuer needs at least two, and fetches half at a time."""
    import asyncpg
    from pgqueuer import PgQueuer
    from pgqueuer.db import AsyncpgDriver
    from pgqueuer.domain.types import QueueExecutionMode

    connection = await asyncpg.connect(url)
    app = PgQueuer(AsyncpgDriver(connection))
    queries = app.qm.queries
    if not await connection.fetchval("SELECT to_regclass('pgqueuer')"):
        await queries.install()

    async def job(job: Any) -> None:
        number, _, text = job.payload.decode().partition(" ")
        noop(int(number), text)

    app.entrypoint("noop")(job)
    began = time.monotonic()
    for number in range(jobs):
        await queries.enqueue("noop", f"{number} {PAYLOAD}".encode())
    submits = jobs / (time.monotonic() - began)
    await connection.execute("ANALYZE pgqueuer")
    slots = max(slots, 2)
    await app.qm.run(mode=QueueExecutionMode.drain, batch_size=slots // 2, max_concurrent_tasks=slots)
    await connection.close()
    return {"submit": submits, "drain": _drain_rate(jobs)}


@asynccontextmanager
async def _procrastinate(url: str) -> AsyncIterator[tuple[Any, Callable[..., Any]]]:
    """Yield an application and a function that submits a job with a session's lock."""
    import procrastinate

    async def job(number: int, text: str) -> None:
        noop(number, text)

    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url))
    task = app.task(name="noop")(job)
    async with app.open_async():
        if not await app.check_connection_async():
            await app.schema_manager.apply_schema_async()
        yield app, lambda number, session: task.configure(lock=str(session)).defer_async(number=number, text=PAYLOAD)


async def measure_procrastinate(url: str, jobs: int, slots: int) -> dict[str, float]:
    """Drain a queue with one process of `slots` coroutines."""
    async with _procrastinate(url) as (app, submit):
        began = time.monotonic()
        for number in range(jobs):
            await submit(number, number % (jobs // RUNS_PER_SESSION))
        submits = jobs / (time.monotonic() - began)
        await app.connector.execute_query_async("ANALYZE procrastinate_jobs")
        while not all(STARTED_AT[:jobs]):  # A worker also stops when all remaining jobs are locked.
            await app.run_worker_async(concurrency=slots, wait=False)
    return {"submit": submits, "drain": _drain_rate(jobs)}


async def measure_procrastinate_latency(url: str, jobs: int, slots: int) -> dict[str, float]:
    """Time single jobs from the submit call to their start on an idle worker."""
    async with _procrastinate(url) as (app, submit):
        worker = asyncio.create_task(app.run_worker_async(concurrency=slots, install_signal_handlers=False))
        waits = []
        for number in range(jobs):
            began = time.monotonic()
            await submit(number, number)
            while True:
                await asyncio.sleep(IDLE_GAP_SECONDS)
                if STARTED_AT[number]:
                    break
            waits.append(STARTED_AT[number] - began)
        worker.cancel()
        await asyncio.wait([worker])
    return {"start": median(waits) * 1e3}


def _drain_rate(jobs: int) -> float:
    times: list[float] = STARTED_AT[:jobs]
    if not all(times):
        raise RuntimeError(f"{times.count(0)} of {jobs} jobs did not run")
    return (jobs - 1) / (max(times) - min(times))


MEASUREMENTS: dict[str, Callable[[str, int, int], Any]] = {
    "pgqueuer": measure_pgqueuer,
    "procrastinate": measure_procrastinate,
    "procrastinate-latency": measure_procrastinate_latency,
}

if __name__ == "__main__":
    result = MEASUREMENTS[sys.argv[1]](sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
    print(json.dumps(asyncio.run(result) if asyncio.iscoroutine(result) else result))
