"""Compare the server CPU of a mailbox with that of NATS JetStream. One nats-py program drives both.

It needs `nats-server`, from `make system-packages`.
"""

import asyncio
import json
import shutil
import socket
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import nats
import psutil
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig

from benchmarks.deployment import wait_until
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import benchmark_env
from oah.cli.supervisor.stack import free_port

PAYLOAD = b"x" * 256
IN_FLIGHT = 100
TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class Server:
    """A server under test. `pids` are the roots of its process trees."""

    is_jetstream: bool
    port: int
    pids: Sequence[int]

    def read_cpu_seconds(self) -> float:
        """Return the CPU time of its threads. Process times have too coarse a resolution for JetStream."""
        roots = [psutil.Process(pid) for pid in self.pids]
        total = 0
        for process in (each for root in roots for each in (root, *root.children(recursive=True))):
            with suppress(OSError):
                threads = Path(f"/proc/{process.pid}/task").glob("*/schedstat")
                total += sum(int(each.read_text().split()[0]) for each in threads)
        return total / 1e9


@dataclass(frozen=True)
class Queue:
    """A new mailbox, or a new stream with the retention of a work queue."""

    server: Server
    client: Client
    name: str

    @property
    def subject(self) -> str:
        return self.name if self.server.is_jetstream else f"$mq9.AI.MAILBOX.MSG.{self.name}"

    async def create(self) -> None:
        if self.server.is_jetstream:
            await self.client.jetstream().add_stream(name=self.name, subjects=[self.name], retention="workqueue")
        else:
            await self.client.request(
                "$mq9.AI.MAILBOX.CREATE", json.dumps({"name": self.name}).encode(), TIMEOUT_SECONDS
            )

    async def send(self, count: int, in_flight: int) -> None:
        for _ in range(count // in_flight):
            sends = (self.client.request(self.subject, PAYLOAD, TIMEOUT_SECONDS) for _ in range(in_flight))
            for receipt in await asyncio.gather(*sends):
                if "error" in json.loads(receipt.data):
                    raise RuntimeError(f"a message was refused: {receipt.data!r}")

    async def consume(self, count: int, acknowledge: Callable[[Msg], Awaitable[object]]) -> None:
        handled, done = 0, asyncio.Event()

        async def work(message: Msg) -> None:
            nonlocal handled
            await acknowledge(message)
            handled += 1
            if handled == count:
                done.set()

        if self.server.is_jetstream:
            config = ConsumerConfig(ack_wait=TIMEOUT_SECONDS)
            await self.client.jetstream().subscribe(
                self.subject, queue="workers", cb=work, manual_ack=True, config=config
            )
        else:
            await self.client.subscribe(self.subject, queue="workers", cb=work)
        await asyncio.wait_for(done.wait(), 5 * TIMEOUT_SECONDS)
        await self.client.flush(TIMEOUT_SECONDS)


async def run_round(server: Server, number: int, many: int, few: int) -> dict[str, tuple[float, float]]:
    """Return the CPU microseconds for each message and the messages per second, by operation."""
    client = await nats.connect(f"nats://127.0.0.1:{server.port}")
    large, small = Queue(server, client, f"large{number}"), Queue(server, client, f"small{number}")
    await large.create()
    await small.create()
    steps: dict[str, tuple[int, Callable[[], Awaitable[None]]]] = {
        f"Send, {IN_FLIGHT} in flight": (many, lambda: large.send(many, IN_FLIGHT)),
        "Send singly": (few, lambda: small.send(few, 1)),
        "Consume with `ack()`": (many, lambda: large.consume(many, Msg.ack)),
        "Consume with `ack_sync()`": (few, lambda: small.consume(few, lambda each: each.ack_sync(TIMEOUT_SECONDS))),
    }
    results = {}
    for name, (count, step) in steps.items():
        cpu, begun = server.read_cpu_seconds(), time.perf_counter()
        await step()
        seconds = time.perf_counter() - begun
        await asyncio.sleep(0.3)  # JetStream answers a flush before it has processed the acknowledgements.
        results[name] = ((server.read_cpu_seconds() - cpu) / count * 1e6, count / seconds)
    await client.close()
    return results


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def start_servers() -> Iterator[tuple[Server, Server]]:
    """Start a gateway on PostgreSQL and Valkey, and JetStream with file storage."""
    with benchmark_env("postgresql") as env:
        own, other = free_port(), free_port()
        gateway = env.start("gateway", "run", OAH_GATEWAY__PORT=str(own), OAH_GATEWAY__PROBE_PORT="0")
        postgres = int((env.directory / "pg" / "postmaster.pid").read_text().split()[0])
        program = shutil.which("nats-server") or "/usr/sbin/nats-server"
        words = [program, "-js", "-a", "127.0.0.1", "-p", str(other), "-sd", str(env.directory / "jetstream")]
        env.processes.append(peer := subprocess.Popen(words, stderr=subprocess.DEVNULL))
        wait_until(lambda: _is_listening(own) and _is_listening(other))
        pids = (gateway.pid, postgres, env.client.info("server")["process_id"])
        yield Server(is_jetstream=False, port=own, pids=pids), Server(is_jetstream=True, port=other, pids=(peer.pid,))


def measure(*, quick: bool) -> Report:
    """Measure both servers in alternating rounds, after one that warms them up."""
    rounds, many, few = (1, 200, 50) if quick else (3, 10_000, 1_500)
    samples: dict[str, dict[Server, list[tuple[float, float]]]] = defaultdict(lambda: defaultdict(list))
    with start_servers() as servers:
        for server in servers:
            asyncio.run(run_round(server, 0, 200, 50))
        for number in range(1, rounds + 1):
            progress(f"round {number}")
            for server in servers:
                for name, result in asyncio.run(run_round(server, number, many, few)).items():
                    samples[name][server].append(result)
    rows = []
    for name, by_server in samples.items():
        (cpu, rate), (peer_cpu, peer_rate) = (
            map(statistics.median, zip(*by_server[each], strict=True)) for each in servers
        )
        rows.append([name, cpu, peer_cpu, cpu / peer_cpu, rate, peer_rate])
    header = ["Operation", "OAH CPU (µs)", "JetStream CPU (µs)", "Ratio", "OAH per second", "JetStream per second"]
    note = (
        f"Server CPU for each message of {len(PAYLOAD)} bytes, as the median of {rounds} rounds. OAH's includes "
        "PostgreSQL and Valkey. **Only OAH waits for the disk** before it confirms a send or an acknowledgement."
    )
    return Report(f"{describe_machine()}\n\n{table(header, rows)}\n\n{note}")
