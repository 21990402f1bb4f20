"""Run OAH on Sentinel, on a cluster and on a Redis database that another deployment uses."""

from contextlib import ExitStack, closing, suppress

import httpx
import pytest

from oah.adapters.redis.factory import open_broker
from oah.errors import Unavailable
from oah.testing.fleet import Fleet
from tests.support.harnesses.traffic import run_doctor, under_load
from tests.support.plugins.warm import warm
from tests.support.servers.replicated import Cluster, SentinelGroup
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)


def create_fleet(directory, url, **options):
    return Fleet(directory, **{"workers": 1, "redis_url": url, "lease_seconds": 30, "starter": warm(), **options})


def complete_maintenance_job(fleet):
    job = fleet.client.requeue_many(filter={"status": ["failed"]})["job"]
    eventually(lambda: fleet.client.job(job["id"])["state"] == "completed", within=40, every=0.2)


def probe_readiness(fleet):
    """Return the API's response, or None if it is not listening yet."""
    with suppress(httpx.ConnectError):
        return httpx.get(f"{fleet.url}/readyz", timeout=30)


def test_sentinel_failover_under_load(tmp_path):
    with ExitStack() as stack:
        group = SentinelGroup(stack)
        with create_fleet(tmp_path / "d", group.url) as fleet:
            with under_load(fleet):
                group.fail_over(crash=True)
            complete_maintenance_job(fleet)


def test_broker_leaves_a_replaced_primary_that_still_accepts_writes():
    with ExitStack() as stack:
        group = SentinelGroup(stack, down_after_ms=60_000)
        broker = stack.enter_context(closing(group.broker()))
        broker.check()
        group.primary.client().execute_command("ACL", "SETUSER", "default", "-slaveof", "-replicaof")
        group.fail_over(crash=False)
        eventually(lambda: broker.server_info()["run_id"] == group.client().info()["run_id"], every=0.1)


def test_cluster_failover_and_resharding_under_load(tmp_path):
    with ExitStack() as stack:
        cluster = Cluster(stack)
        plain = stack.enter_context(closing(open_broker(f"redis://127.0.0.1:{cluster.primary.port}")))
        with pytest.raises(Unavailable, match=r"use a redis\+cluster://"):
            plain.check()
        with create_fleet(tmp_path / "d", cluster.url) as fleet:
            with under_load(fleet) as traffic:
                cluster.fail_over()
                traffic.advance()
                cluster.move_slot()
            complete_maintenance_job(fleet)


def test_second_deployment_is_refused_until_it_has_its_own_prefix(redis7_server, tmp_path):
    redis7_server.reset()
    url, alone = redis7_server.url, {"workers": 0, "controller": False, "api_with_workers": True}
    with create_fleet(tmp_path / "a", url, **alone) as first, under_load(first, sessions=1):
        epoch = redis7_server.client().hget("oah:{0}:epoch", "id")
        with create_fleet(tmp_path / "b", url, wait=False, **alone) as second:
            eventually(lambda: "OAH_REDIS__KEY_PREFIX" in second.report(), within=30, every=0.1)
            ready = eventually(lambda: probe_readiness(second), within=30, every=0.1)
            assert ready.status_code == 503 and "another SQL database" in ready.text
            assert run_doctor(second)["redis_in_use"]["level"] == "error"
        prefix = {"OAH_REDIS__KEY_PREFIX": "staging"}
        with create_fleet(tmp_path / "b", url, env=prefix, **alone) as second, under_load(second, sessions=1):
            complete_maintenance_job(second)
            assert len(first.client.workers()) == len(second.client.workers()) == 1
        assert redis7_server.client().hget("oah:{0}:epoch", "id") == epoch
