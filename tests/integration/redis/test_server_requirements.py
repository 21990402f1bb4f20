"""Test restricted users, unsuitable servers and the reservation of the key prefix."""

import socket
from contextlib import closing, contextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.redis import connection
from oah.adapters.redis.factory import open_broker
from oah.errors import Conflict, Unavailable
from oah.services.dispatch.reservation import PrefixReservation
from tests.support.clock import ManualClock
from tests.support.servers.servers_redis import open_epoch

TTL = timedelta(minutes=10)


@contextmanager
def restricted_broker(server, *rules):
    server.client().execute_command("ACL", "SETUSER", "app", "reset", "on", ">pw", "~oah:*", "&oah:*", "+@all", *rules)
    with closing(open_broker(f"{server.url}?username=app&password=pw")) as broker:
        yield broker


def test_user_without_info_works_and_reports_the_version(real_server):
    with restricted_broker(real_server, "-@dangerous") as broker:
        broker.check()
        assert open_epoch(broker) == broker.read_epoch().id
        assert int(broker.server_info()["redis_version"].split(".")[0]) >= 7


def test_command_forbidden_inside_scripts_fails_readiness(real_server):
    with restricted_broker(real_server, "-hset", "-zadd") as broker:
        with pytest.raises(Unavailable, match="HSET, ZADD"):
            broker.check()
        with pytest.raises(Unavailable):
            open_epoch(broker)


def test_replica_fails_readiness(real_server):
    primary = socket.create_server(("127.0.0.1", 0))
    real_server.client().replicaof(*primary.getsockname())
    try:
        with closing(real_server.broker()) as broker, pytest.raises(Unavailable, match="replica"):
            broker.check()
    finally:
        real_server.client().replicaof("NO", "ONE")
        primary.close()


def test_old_server_is_refused(real_server, monkeypatch):
    monkeypatch.setattr(connection, "MINIMUM_VERSION", 99)
    with closing(real_server.broker()) as broker, pytest.raises(Unavailable, match="OAH needs Redis 99"):
        broker.check()


def reservation(name, broker, clock):
    store = SimpleNamespace(deployment_id=lambda: name)
    return PrefixReservation(store, broker, clock, ttl=TTL)


def test_second_deployment_waits_for_the_reservation_to_expire_and_then_gives_up(broker):
    clock = ManualClock()
    reservation("first", broker, clock).acquire()
    reservation("first", broker, clock).acquire()
    second = reservation("second", broker, clock)
    with pytest.raises(Unavailable, match="first"):
        second.acquire()
    clock.seconds += 3 * TTL.total_seconds()
    with pytest.raises(Conflict, match="first"):
        second.acquire()


def test_running_deployment_regains_its_prefix_after_a_flush(broker, redis_server):
    clock = ManualClock()
    first, second = reservation("first", broker, clock), reservation("second", broker, clock)
    first.acquire()
    clock.seconds += 3600
    redis_server.client().flushall()
    second.acquire()
    clock.seconds += 5
    first.renew()
    with pytest.raises(Conflict):
        second.renew()
