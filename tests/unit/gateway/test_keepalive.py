"""Tests for gateway keepalives, timeouts and adaptive connection polling."""

import asyncio
from dataclasses import replace
from itertools import cycle, pairwise
from types import SimpleNamespace
from typing import Any, cast

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.gateway import keepalive
from oah.gateway.auth import Identity
from oah.gateway.keepalive import Keepalive
from oah.gateway.slow_clients import ClientWatchlist
from tests.support.clock import ManualClock
from tests.support.harnesses.gateway import RULES


class Client:
    """Minimal fake connection."""

    def __init__(self, hub: Hub, *, identity: Identity | None = None) -> None:
        self.hub, self.identity = hub, identity or Identity(DEFAULT_WORKSPACE, "stranger")
        self.opened_at = self.last_received_at = hub.now()
        self.written = self.unsent = 0
        self.write_progress = (0, self.opened_at)
        self.connected = self.authenticating = False
        self.pings, self.ended = 0, ""
        self.poll_times: list[float] = []
        hub.connections.add(self)

    def write(self, data: bytes) -> None:
        assert data == b"PING\r\n"
        self.pings += 1

    def close(self, reason: str, _text: str) -> None:
        self.ended = reason
        self.hub.connections.discard(self)
        self.hub.watchlist.remove(self)


class Hub:
    def __init__(self, **rules: Any) -> None:
        self.clock = ManualClock()
        self.now = self.clock.monotonic
        self.rules = replace(RULES, **rules)
        self.connections: set[Client] = set()
        self.watchlist: ClientWatchlist[Client] = ClientWatchlist()
        self.mail = SimpleNamespace(holders={})


def make_hub_and_monitor(**rules: Any) -> tuple[Hub, Keepalive]:
    hub = Hub(**rules)
    return hub, Keepalive(cast(Any, hub))


def test_idle_clients_are_polled_rarely_before_ping() -> None:
    hub, it = make_hub_and_monitor()
    clients = [Client(hub) for _ in range(20)]
    polls = 0
    while not clients[0].pings:
        pause = it.next_delay()
        assert pause >= 9
        hub.clock.seconds += pause
        it.check_connections()
        polls += 1
    assert polls <= 13
    assert all(client.pings == 1 for client in clients)


def test_slow_consumer_is_polled_often_and_disconnected() -> None:
    hub, it = make_hub_and_monitor()
    slow, quick = Client(hub), Client(hub)
    hub.clock.seconds += 5
    for client in (slow, quick):
        client.written = client.unsent = 100
        client.write_progress = (0, hub.now())
        hub.watchlist.add(hub.watchlist.unsent, client)
    assert it.next_delay() == keepalive.CHECK_INTERVAL_SECONDS
    quick.unsent = 0
    it.check_connections()
    assert hub.watchlist.unsent == {slow}
    for _ in range(19):
        hub.clock.seconds += it.next_delay()
        it.check_connections()
    assert slow.ended == ""
    hub.clock.seconds += 2 * keepalive.CHECK_INTERVAL_SECONDS
    it.check_connections()
    assert (slow.ended, quick.ended) == ("slow", "")
    assert it.next_delay() > keepalive.CHECK_INTERVAL_SECONDS


def test_unauthenticated_client_times_out() -> None:
    hub, it = make_hub_and_monitor(allow_anonymous=False)
    client = Client(hub)
    client.identity = cast(Any, None)
    hub.watchlist.add(hub.watchlist.unauthenticated, client)
    while not client.ended:
        assert it.next_delay() == keepalive.CHECK_INTERVAL_SECONDS
        hub.clock.seconds += it.next_delay()
        it.check_connections()
    assert client.ended == "refused"
    assert hub.now() - client.opened_at <= keepalive.AUTH_TIMEOUT_SECONDS + 2 * keepalive.CHECK_INTERVAL_SECONDS


def test_pending_authentication_does_not_time_out() -> None:
    """Clients stop reconnecting after two authentication failures."""
    hub, it = make_hub_and_monitor(allow_anonymous=False)
    client = Client(hub)
    client.identity, client.authenticating = cast(Any, None), True
    hub.watchlist.add(hub.watchlist.unauthenticated, client)
    hub.clock.seconds += 10 * keepalive.AUTH_TIMEOUT_SECONDS
    it.check_connections()
    assert not client.ended
    client.authenticating = False
    it.check_connections()
    assert client.ended == "refused"


def test_group_members_are_pinged_three_times_per_lease() -> None:
    hub, it = make_hub_and_monitor()
    member, other = Client(hub), Client(hub)
    hub.mail.holders["h"] = member
    for _ in range(3):
        hub.clock.seconds += it.next_delay()
        it.check_connections()
    assert member.pings == 3
    assert other.pings == 0


def test_lease_renewal_interval_tolerates_poll_duration(monkeypatch: pytest.MonkeyPatch) -> None:
    hub, it = make_hub_and_monitor()
    extended: list[float] = []

    async def extend() -> None:
        extended.append(hub.now())

    def poll_once() -> None:
        original_check()
        hub.clock.seconds += next(takes)

    original_check, takes = it.check_connections, cycle((0.02, 0.01))
    monkeypatch.setattr(it, "check_connections", poll_once)
    monkeypatch.setattr(it, "extend_leases", extend)
    for _ in range(9):
        hub.clock.seconds += it.next_delay()
        asyncio.run(it.step())
    third = RULES.lease.total_seconds() / 3
    assert len(extended) == 9
    assert all(later - earlier <= third + 0.1 for earlier, later in pairwise(extended))


def test_keys_are_rechecked_only_with_authenticated_clients() -> None:
    hub, it = make_hub_and_monitor()
    client = Client(hub)
    assert it.next_delay() > keepalive.KEY_RECHECK_SECONDS
    hub.watchlist.add(hub.watchlist.keyed, client)
    assert it.next_delay() == keepalive.KEY_RECHECK_SECONDS
    client.close("client", "")
    assert it.next_delay() > keepalive.KEY_RECHECK_SECONDS


def test_flagging_connection_wakes_monitor() -> None:
    async def rests() -> bool:
        attention: ClientWatchlist[str] = ClientWatchlist()
        resting = asyncio.ensure_future(attention.wait(600))
        await asyncio.sleep(0)
        attention.add(attention.unsent, "a")
        await asyncio.wait_for(resting, 60)
        await attention.wait(0)  # one notification causes one wakeup
        return attention.needs_polling

    assert asyncio.run(rests())
