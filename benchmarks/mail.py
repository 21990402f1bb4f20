"""Benchmark mailbox group commit throughput and notification latency: `python -m benchmarks.mail [--quick]`."""

import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from statistics import median, quantiles
from typing import Any

from benchmarks.world import BenchmarkEnv, benchmark_env
from oah.adapters.redis.factory import open_broker
from oah.adapters.system.clock import SystemClock
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MailboxId
from oah.ports.store.messaging.mailboxes import MailboxHead, OutgoingMessage, SendReceipt
from oah.ports.telemetry import NullTelemetry
from oah.runtime.group_commit import GroupCommit
from oah.runtime.mailbox_watcher import MailboxWatcher
from oah.services.messaging.mailboxes import MailboxService, MailRules

PAYLOAD = b"x" * 200
BOXES = 64


def mail(*, quick: bool) -> dict[str, Any]:
    """Measure send throughput and idle notification latency.

    Threads send 200-byte messages to 64 mailboxes. Single messages are then timed until a watcher with its own broker
    connection is notified.
    """
    rows = []
    for database in ("postgresql", "sqlite"):
        with benchmark_env(database) as w:
            service = _mailbox_service(w)
            boxes = [service.create(DEFAULT_WORKSPACE, address=f"box.{n}", public=True).mailbox for n in range(BOXES)]
            for threads in (1, 16):
                rows.append({"database": database, **_sends(service, threads, 400 if quick else 3_000)})
            rows.append({"database": database, **_notification_latency(w, service, boxes[0].id, 50 if quick else 300)})
    return {"what": "sends/s; send returned and send → reader called, idle, through Valkey", "rows": rows}


def _mailbox_service(w: BenchmarkEnv) -> MailboxService:
    rules = MailRules(max_messages=1_000_000)
    return MailboxService(w.store, w.broker, w.ids, rules, NullTelemetry(), batch_commits=GroupCommit)


def _make_message(number: int) -> OutgoingMessage:
    return OutgoingMessage(workspace_id=DEFAULT_WORKSPACE, address=f"box.{number % BOXES}", payload=PAYLOAD)


def _sends(service: MailboxService, threads: int, count: int) -> dict[str, Any]:
    def send(number: int) -> bool:
        return isinstance(service.send([_make_message(number)])[0], SendReceipt)

    began = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        stored = sum(pool.map(send, range(count)))
    seconds = time.perf_counter() - began
    assert stored == count
    return {"threads": threads, "sends": count, "sends_per_second": round(count / seconds, 1)}


def _notification_latency(w: BenchmarkEnv, service: MailboxService, box: MailboxId, count: int) -> dict[str, Any]:
    broker = open_broker(w.redis_url)
    watch = MailboxWatcher(w.store.mailboxes, broker, SystemClock())
    notified, done = threading.Event(), threading.Event()
    at: list[float] = []
    wanted = [0]

    def call(_: MailboxId, head: MailboxHead) -> None:
        if head.last_seq >= wanted[0] > 0:
            at.append(time.perf_counter())
            notified.set()

    def listen() -> None:
        while not done.is_set():
            watch.step(timedelta(milliseconds=200))

    watch.watch(box, call)
    thread = threading.Thread(target=listen)
    thread.start()
    time.sleep(0.5)  # let the watcher subscribe and poll
    answers, calls = [], []
    for _ in range(count):
        head = w.store.mailboxes.get_changed_heads({box: None})[box]
        notified.clear()
        wanted[0] = head.last_seq + 1
        began = time.perf_counter()
        service.send([_make_message(0)])
        answers.append(time.perf_counter() - began)
        assert notified.wait(5)
        calls.append(at[-1] - began)
        wanted[0] = 0
        time.sleep(0.01)
    done.set()
    thread.join()
    broker.close()
    return {
        "sends": count,
        "send_p50_ms": round(median(answers) * 1e3, 2),
        "told_p50_ms": round(median(calls) * 1e3, 2),
        "told_p95_ms": round(quantiles(calls, n=20)[-1] * 1e3, 2),
    }


if __name__ == "__main__":
    print(json.dumps(mail(quick="--quick" in sys.argv), indent=2))
