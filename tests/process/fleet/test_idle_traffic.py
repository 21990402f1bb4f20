"""Test the Redis traffic of an idle worker at the default lease period."""

import time
from pathlib import Path

import pytest

from tests.support.harnesses.arena import Own, open_fleet_harness
from tests.support.servers.proxy import Proxy
from tests.support.servers.servers_redis import RealServer
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.process

WINDOW = 13.0
"""Measurement window in seconds. Three commands repeat every five seconds, so each occurs at most three times."""

WINDOWS = 5
"""Windows to try. A leader that is two seconds late makes the worker promote runs, which invalidates that window."""


def test_an_idle_worker_sends_at_most_one_command_a_second(postgres_server: PostgresServer) -> None:
    """A dedicated proxy counts replies, excluding connection setup."""
    proxies: list[Proxy] = []

    def through_a_proxy(directory: Path, _: str, redis: RealServer) -> Own:
        proxies.append(Proxy(directory / "w", redis.socket).start())
        return {"worker-1": {"OAH_REDIS_URL": f"{proxies[0].url}?client_name=worker-1"}}

    try:
        with open_fleet_harness(postgres_server, workers=1, lease_seconds=30, own=through_a_proxy) as arena:

            def settled() -> bool:
                rows = [row for row in arena.redis.client().client_list() if row["name"] == "worker-1"]
                return bool(rows) and min(int(row["age"]) for row in rows) >= 5

            eventually(settled, within=40, every=0.2, description="it opens no connection any more")
            samples = []
            for _ in range(WINDOWS):
                samples.append(commands_in_a_window(proxies[0]))
                print("an idle worker: {} commands in {:.1f} s".format(*samples[-1]))
                if samples[-1][0] <= samples[-1][1]:
                    break
            assert len(arena.fleet.client.workers()) == 1
            sent, seconds = samples[-1]
            assert 0 < sent <= seconds, samples
    finally:
        for proxy in proxies:
            proxy.close()


def commands_in_a_window(proxy: Proxy) -> tuple[int, float]:
    """Return the reply count and elapsed seconds for one window."""
    began, before = time.monotonic(), proxy.replies
    eventually(lambda: time.monotonic() - began >= WINDOW, within=60, description="the window is over")
    return proxy.replies - before, time.monotonic() - began
