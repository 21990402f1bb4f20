"""Measure gateway latency, throughput and the cost of many mailboxes and subscribers.

Usage: `python -m benchmarks.gateway [--mailboxes 10000] [--readers 1000]`.

Starts an API, a controller and a gateway on SQLite and the embedded broker in a temporary directory. Prints JSON.
"""

import argparse
import asyncio
import json
import sqlite3
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import psutil

from oah.testing.fleet import GATEWAY, Fleet

SAMPLES = 300
SENDS = 5_000
SETTLE_SECONDS = 5.0
"""Time allowed for subscribers' initial mailbox reads after the last SUB."""
IDLE_SECONDS = 30.0


class NatsClient:
    """Minimal NATS client for benchmarking."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, port: int) -> NatsClient:
        line = cls(*await asyncio.open_connection("127.0.0.1", port))
        await line.reader.readline()
        line.writer.write(b'CONNECT {"verbose":false,"headers":true}\r\n')
        await line.flush()
        return line

    async def flush(self) -> None:
        self.writer.write(b"PING\r\n")
        while await self.reader.readline() != b"PONG\r\n":
            pass

    async def message(self) -> bytes:
        words: list[bytes] = []
        while not words or words[0] not in (b"MSG", b"HMSG"):
            words = (await self.reader.readline()).split()
            if words == [b"PING"]:
                self.writer.write(b"PONG\r\n")
        body = await self.reader.readexactly(int(words[-1]) + 2)
        return body[int(words[-2]) if words[0] == b"HMSG" else 0 : -2]

    async def ask(self, subject: str, payload: bytes = b"") -> Any:
        self.writer.write(b"SUB _INBOX.b.%d 9\r\nUNSUB 9 1\r\n" % id(self))
        self.writer.write(b"PUB %b _INBOX.b.%d %d\r\n%b\r\n" % (subject.encode(), id(self), len(payload), payload))
        return json.loads(await self.message())


def subject(address: str) -> bytes:
    return f"$mq9.AI.MAILBOX.MSG.{address}".encode()


async def create(line: NatsClient, count: int) -> list[str]:
    return [(await line.ask("$mq9.AI.MAILBOX.CREATE", b'{"ttl":3600}'))["mail_id"] for _ in range(count)]


async def latency(port: int) -> dict[str, float]:
    """Measure PUB-to-MSG latency between two connections, one message at a time."""
    sender, reader = await NatsClient.open(port), await NatsClient.open(port)
    box = (await create(sender, 1))[0]
    reader.writer.write(b"SUB %b 1\r\n" % subject(box))
    await reader.flush()
    took = []
    for _ in range(SAMPLES):
        begun = time.perf_counter()
        sender.writer.write(b"PUB %b 100\r\n%b\r\n" % (subject(box), b"x" * 100))
        await reader.message()
        took.append((time.perf_counter() - begun) * 1000)
    took.sort()
    return {"p50_ms": statistics.median(took), "p99_ms": took[int(len(took) * 0.99)]}


async def rate(port: int) -> float:
    """Measure stored messages per second, pipelined from one connection."""
    line = await NatsClient.open(port)
    box = (await create(line, 1))[0]
    frame = b"PUB %b 100\r\n%b\r\n" % (subject(box), b"x" * 100)
    begun = time.perf_counter()
    for _ in range(SENDS // 100):
        line.writer.write(frame * 100)
        await line.writer.drain()
    await line.flush()
    return SENDS / (time.perf_counter() - begun)


def fill(database: Path, count: int) -> None:
    """Insert unused mailboxes in one transaction, avoiding an fsync per CREATE."""
    with closing(sqlite3.connect(database, timeout=30)) as connection, connection:
        names = [
            row[1] for row in connection.execute("PRAGMA table_info(mailboxes)") if row[1] not in ("id", "address")
        ]
        copied = f"SELECT ?, ?, {', '.join(names)} FROM mailboxes LIMIT 1"
        statement = f"INSERT INTO mailboxes (id, address, {', '.join(names)}) {copied}"
        connection.executemany(statement, ((f"mbx_{number}", f"m-{number:032x}") for number in range(count)))


async def measure_many_readers(port: int, pid: int, database: Path, mailboxes: int, readers: int) -> dict[str, float]:
    """Measure memory, idle CPU and the time to deliver one message to each of many readers."""
    process = psutil.Process(pid)
    before = process.memory_info().rss
    makers = [await NatsClient.open(port) for _ in range(8)]
    made = await asyncio.gather(*(create(maker, readers // len(makers)) for maker in makers))
    boxes = [box for each in made for box in each]
    readers = len(boxes)
    fill(database, mailboxes - readers)
    lines = [await NatsClient.open(port) for _ in range(readers)]
    for line, box in zip(lines, boxes, strict=False):
        line.writer.write(b"SUB %b 1\r\n" % subject(box))
    await asyncio.gather(*(line.flush() for line in lines))
    await asyncio.sleep(SETTLE_SECONDS)
    cpu = sum(process.cpu_times()[:2])
    await asyncio.sleep(IDLE_SECONDS)
    idle = (sum(process.cpu_times()[:2]) - cpu) / IDLE_SECONDS
    rss = process.memory_info().rss
    begun = time.perf_counter()
    for box in boxes[:readers]:
        makers[0].writer.write(b"PUB %b 1\r\nx\r\n" % subject(box))
    await asyncio.gather(*(line.message() for line in lines))
    return {
        "mailboxes": mailboxes,
        "readers": readers,
        "rss_mib": rss / 2**20,
        "rss_before_mib": before / 2**20,
        "idle_cpu_percent": idle * 100,
        "all_pushed_s": time.perf_counter() - begun,
    }


async def measure(fleet: Fleet, mailboxes: int, readers: int) -> dict[str, Any]:
    port, pid = fleet.plan.gateway_port, fleet.pids[GATEWAY]
    assert port is not None
    deadline = time.monotonic() + 60
    while True:
        try:
            await NatsClient.open(port)
            break
        except OSError:
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)
    return {
        "send_to_push": await latency(port),
        "sends_per_second": await rate(port),
        "crowd": await measure_many_readers(port, pid, fleet.data_dir / "oah.db", mailboxes, readers),
    }


def main() -> None:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--mailboxes", type=int, default=10_000)
    arguments.add_argument("--readers", type=int, default=1_000)
    given = arguments.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="oah-b-", dir="/tmp") as directory,
        Fleet(Path(directory) / "d", workers=0, gateway=True) as fleet,
    ):
        print(json.dumps(asyncio.run(measure(fleet, given.mailboxes, given.readers)), indent=2))


if __name__ == "__main__":
    main()
