"""Compare the event bus with batched HTTP submits: `python -m benchmarks.bus [--runs N] [--database sqlite]`.

Both paths execute the same no-op runs in existing sessions, on new servers with one controller and one worker. The HTTP
time ends when the last run completes. The bus time starts at the first `send` and ends when the caller has the last
response. Memory is the peak resident size while a backlog, and then one ten times as large, is drained. Last, the
broker is stopped and a request is sent. The time to resume lasts from the broker's new start until the response.

The bus is measured on each of `--brokers`. NATS and RocketMQ need root and `make system-packages`. RocketMQ is reached
through a port forwarder and stores in memory, so no broker waits for a disk.
"""

import argparse
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psutil
from sqlalchemy import Engine, create_engine

from benchmarks.deployment import seconds
from benchmarks.world import BenchmarkEnv, benchmark_env, cpu_seconds
from oah.bus import Caller, SendItem
from oah.cli.supervisor.stack import free_port
from oah.client import Client
from oah.core.model.messaging.bus import reply_stream
from oah.errors import Unavailable
from oah.features.bus.doctor import RELAY_STREAMS
from oah.services.access.api_keys import create_admin
from tests.support.harnesses.bus import create_streams, running_broker

PAYLOAD = "x" * 190
BROKERS = ("redis", "nats", "rocketmq")
BATCH = 500
TIMEOUT_SECONDS = 1800


@contextmanager
def deployment(options: argparse.Namespace) -> Iterator[tuple[BenchmarkEnv, str]]:
    """Start the servers, a controller and a worker. Yield them with an API key."""
    with benchmark_env(options.database) as env:
        env.start("controller", "run")
        env.start("worker", "run", "--slots", str(options.slots), OAH_WORKER__PRESSURE__LOAD="0")
        env.epoch(within=120)
        yield env, create_admin(env.store.access, env.ids).secret


def measure_http(options: argparse.Namespace) -> dict[str, float]:
    """Submit the runs in batches and wait until they have completed."""
    with deployment(options) as (env, key), Client(f"http://127.0.0.1:{(port := free_port())}", key) as client:
        api = env.start("api", "--api-only", "--port", str(port), OAH_AUTH="keys")
        sessions = env.sessions(options.routes)
        while api.poll() is None:
            with suppress(Unavailable):
                client.workers()
                break
            time.sleep(0.1)

        def submit(count: int) -> None:
            for start in range(0, count, BATCH):
                indexes = range(start, min(count, start + BATCH))
                client.submit_many([{"session_id": sessions[i % len(sessions)], "input": PAYLOAD} for i in indexes])

        submit(options.routes)
        env.wait_settled(options.routes, within=TIMEOUT_SECONDS)
        with timed(env, options.runs) as result:
            submit(options.runs)
            env.wait_settled(options.routes + options.runs, within=TIMEOUT_SECONDS)
    return result


def measure_bus(options: argparse.Namespace, kind: str) -> dict[str, Any]:
    """Return the throughput, the peak memory by backlog size, and the time to resume."""
    with deployment(options) as (env, key), running_broker(kind, env.directory) as broker:
        own_file = f"sqlite:///{env.directory / 'app.db'}?timeout=60"
        engine = create_engine(env.database.replace("postgresql:", "postgresql+psycopg:") if env.postgres else own_file)
        caller = Caller(engine, broker.url, key=key)
        caller.create_tables()
        create_streams(broker, *RELAY_STREAMS, reply_stream(caller.address))
        settings = {"OAH_AUTH": "keys", "OAH_BUS__URL": broker.url, "OAH_BUS__PORT": "0"}
        relay = psutil.Process(env.start("bus", "relay", **settings).pid)
        with caller:
            send(caller, engine, options.routes, options)
            drain(caller, engine, options.routes, relay)
            with timed(env, options.runs) as result:
                send(caller, engine, options.runs, options)
                drain(caller, engine, options.runs, relay)
        memory = {}
        for backlog in (options.backlog, options.backlog * 10) if options.backlog else ():
            send(caller, engine, backlog, options)
            with caller:
                memory[backlog] = drain(caller, engine, backlog, relay)
        with caller:
            send(caller, engine, 1, options)
            drain(caller, engine, 1, relay)
            broker.stop()
            send(caller, engine, 1, options)
            broker.start()
            resume_seconds = round(seconds(drain, caller, engine, 1, relay), 1)
        engine.dispose()
    return {**result, "memory": memory, "resume_seconds": resume_seconds}


def send(caller: Caller, engine: Engine, count: int, options: argparse.Namespace) -> None:
    """Commit requests, one transaction per batch."""
    for start in range(0, count, BATCH):
        indexes = range(start, min(count, start + BATCH))
        items = [SendItem(route=f"route-{i % options.routes}", capability="noop", payload=PAYLOAD) for i in indexes]
        with engine.begin() as connection:
            if options.single:
                for item in items:
                    caller.send(connection, **item)
            else:
                caller.send_many(connection, items)


def drain(caller: Caller, engine: Engine, count: int, relay: psutil.Process) -> dict[str, float]:
    """Take `count` responses, and return the peak resident memory of the relay and the caller."""
    peaks = {"relay_mib": 0.0, "caller_mib": 0.0}
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while count:
        with engine.begin() as connection:
            responses = caller.take_responses(connection)
        if failed := [response for response in responses if response.status != "completed"]:
            raise RuntimeError(f"a request failed: {failed[0]}")
        if time.monotonic() > deadline or relay.status() == psutil.STATUS_ZOMBIE:
            raise RuntimeError(f"{count} responses are missing")
        count -= len(responses)
        for name, process in zip(peaks, (relay, psutil.Process()), strict=True):
            peaks[name] = max(peaks[name], round(process.memory_info().rss / 2**20, 1))
        if not responses:
            time.sleep(0.05)
    return peaks


@contextmanager
def timed(env: BenchmarkEnv, runs: int) -> Iterator[dict[str, float]]:
    """Measure the rate of a block, and the CPU time per run of all processes and of the API or relay alone."""
    groups = {"cpu_us_per_run": [psutil.Process().pid], "api_or_relay_cpu_us_per_run": [env.processes[-1].pid]}
    if env.postgres:
        groups["cpu_us_per_run"].append(int((env.directory / "pg/postmaster.pid").read_text().split()[0]))
    result: dict[str, float] = {}
    before, started = {name: cpu_seconds(pids) for name, pids in groups.items()}, time.monotonic()
    yield result
    result["per_second"] = round(runs / (time.monotonic() - started), 1)
    result.update({name: round((cpu_seconds(pids) - before[name]) / runs * 1e6) for name, pids in groups.items()})


def main() -> None:
    """Print the results as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--database", choices=("postgresql", "sqlite"), default="postgresql")
    parser.add_argument("--brokers", nargs="+", choices=BROKERS, default=BROKERS)
    parser.add_argument("--runs", type=int, default=10_000)
    parser.add_argument("--routes", type=int, default=500)
    parser.add_argument("--slots", type=int, default=64)
    parser.add_argument("--backlog", type=int, default=5000, help="0 skips the memory measurement")
    parser.add_argument("--single", action="store_true", help="call send per request instead of send_many")
    options = parser.parse_args()
    http = measure_http(options)
    bus = {kind: measure_bus(options, kind) for kind in options.brokers}
    ratio = {kind: round(result["per_second"] / http["per_second"], 3) for kind, result in bus.items()}
    print(json.dumps({**vars(options), "http": http, "bus": bus, "ratio": ratio}, indent=2))


if __name__ == "__main__":
    main()
