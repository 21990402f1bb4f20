"""Test maxmemory, script loss, restarts, demotion, timeouts and claim cost on real Redis servers."""

import itertools
import random
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.redis.factory import open_broker
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId
from oah.core.model.sessions.session import HoldReason, Placement
from oah.errors import Backpressure, EpochMismatch, Unavailable
from oah.ports.broker.protocol import (
    BrokerOptions,
    ClaimRequest,
    EnqueueRequest,
    EnsureRequest,
    FreeRequest,
    HeldLease,
    ReleaseRequest,
    RenewalStatus,
    TargetPlacement,
    WakeKind,
)
from tests.support.harnesses.broker_driver import INTERACTIVE, LANE, LEASE, ORDER, W1, W2, WS, BrokerDriver, S
from tests.support.servers.servers_redis import REDIS_7, RealServer, open_epoch, valkey_binary
from tests.support.waiting import eventually

pytestmark = pytest.mark.expensive

SHORT = BrokerOptions(
    connect_timeout=timedelta(seconds=0.5),
    answer_timeout=timedelta(seconds=0.5),
    submit_timeout=timedelta(seconds=0.05),
)


@pytest.fixture
def real_driver(real_server: RealServer) -> Iterator[BrokerDriver]:
    broker = real_server.broker()
    broker_driver = BrokerDriver(broker, open_epoch(broker), real_server.client())
    yield broker_driver
    broker_driver.client.config_set("maxmemory", 0)
    broker_driver.audit()
    broker.close()


@pytest.fixture(params=["valkey", pytest.param("redis7", marks=pytest.mark.system)])
def own_server(request: pytest.FixtureRequest) -> Iterator[RealServer]:
    """Provide a dedicated server that the test can restart."""
    server = RealServer(f"own-{request.param}", valkey_binary() if request.param == "valkey" else REDIS_7)
    server.start()
    yield server
    server.remove()


# Exceeding maxmemory


def test_work_can_finish_over_maxmemory(real_driver: BrokerDriver) -> None:
    broker_driver = real_driver
    tokens = {name: broker_driver.take(name) for name in ("a", "b", "c", "d", "e", "f", "parked")}
    broker_driver.free("parked", tokens["parked"], TargetPlacement.PARKED)
    broker_driver.enqueue_run("waiting")
    broker_driver.enqueue_run("late", "run-late", due=timedelta(seconds=1))
    broker_driver.client.config_set("maxmemory", 1)
    with pytest.raises(Backpressure):
        broker_driver.enqueue_run("new")
    with pytest.raises(Backpressure):
        broker_driver.broker.enqueue(broker_driver.epoch, [], fail_fast=True) or broker_driver.enqueue_run("new")
    with pytest.raises(Backpressure):
        broker_driver.claim()
    assert broker_driver.place("new") is Placement.IDLE
    assert broker_driver.place("waiting") is Placement.READY
    broker_driver.broker.pop_run_hints(broker_driver.epoch, [SessionId("a")])
    free = FreeRequest(SessionId("a"), tokens["a"], TargetPlacement.READY, INTERACTIVE)
    assert [freed.place for freed in broker_driver.broker.free(broker_driver.epoch, [free])] == [Placement.READY]
    # Scripts flagged to run over maxmemory still succeed.
    assert broker_driver.renew(W1, ("b", tokens["b"])).states == (RenewalStatus.EXTENDED,)
    assert broker_driver.place("c") is Placement.READY  # Omitted from the renewal.
    assert broker_driver.restore("c", W1, "c" * 32)
    assert broker_driver.free("c", "c" * 32, TargetPlacement.IDLE).place is Placement.READY  # It had queued work.
    assert broker_driver.ensure("new").place is Placement.READY
    assert broker_driver.hold("new", HoldReason.PAUSED) is Placement.HELD
    assert broker_driver.ensure("new").place is Placement.READY
    assert broker_driver.cancel("new") is Placement.IDLE
    assert broker_driver.release("b", tokens["b"]).place is Placement.READY
    broker_driver.client.config_set("maxmemory", 0)
    broker_driver.pass_time(7)
    broker_driver.client.config_set("maxmemory", 1)
    assert [e.session_id for e in broker_driver.broker.expire(broker_driver.epoch, limit=9)] == ["parked"]
    assert broker_driver.recover("parked", tokens["parked"], TargetPlacement.READY).place is Placement.READY
    assert [due.run_id for due in broker_driver.broker.tick(broker_driver.epoch, limit=9).due] == ["run-late"]
    broker_driver.broker.remove_due(broker_driver.epoch, ["run-late"])  # type: ignore[list-item]
    broker_driver.broker.notify_workers([W1])
    broker_driver.broker.wake([LANE])
    assert broker_driver.broker.acquire_leadership("a", lease=LEASE)
    broker_driver.broker.resign("a")
    seen = broker_driver.broker.read_epoch().id
    assert broker_driver.broker.mint(EpochId("next"), seen=seen)
    assert broker_driver.broker.open(EpochId("next"))
    assert broker_driver.broker.server_info()["maxmemory"] == "1"
    broker_driver.client.config_set("maxmemory", 0)
    broker_driver.epoch = EpochId("next")
    assert broker_driver.claim(want=9).sessions


# Scripts


def test_script_reload_retries_only_failed_calls(real_driver: BrokerDriver) -> None:
    broker_driver = real_driver
    for n in range(6):
        broker_driver.enqueue_run(f"s{n}")
    first = broker_driver.claim(want=3)
    broker_driver.broker.renew(
        broker_driver.epoch, W1, [HeldLease(c.session_id, c.token) for c in first.sessions], lease=LEASE, counter=1
    )
    broker_driver.client.script_flush()
    broker_driver.client.config_resetstat()
    assert len(broker_driver.claim(W2, want=1).sessions) == 1
    stats = broker_driver.client.info("commandstats")
    assert stats["cmdstat_set"]["calls"] == 1  # A claim records its request once.
    assert (stats["cmdstat_evalsha"]["calls"], stats["cmdstat_eval"]["calls"]) == (1, 1)
    assert broker_driver.broker.queue_stats().leased == 4


def test_many_calls_survive_a_flush_of_scripts_in_the_middle(real_driver: BrokerDriver) -> None:
    broker_driver = real_driver
    stop = threading.Event()

    def forget() -> None:
        while not stop.is_set():
            broker_driver.client.script_flush()

    thread = threading.Thread(target=forget)
    thread.start()
    try:
        for n in range(200):
            broker_driver.take(f"s{n}")
    finally:
        stop.set()
        thread.join()
    assert broker_driver.broker.queue_stats().leased == 200


# Cost

FILL = """
for n = 1, ARGV[1] do
  local score, sid = redis.call('INCR', KEYS[1] .. 'seq'), nil
  sid = 's' .. score
  redis.call('ZADD', KEYS[1] .. 'ready:pool/shell:interactive:ws', score, sid)
  redis.call('ZADD', KEYS[1] .. 'ready:since:pool/shell:interactive', score, sid)
  redis.call('HSET', KEYS[1] .. 'session:' .. sid, 'state', 'ready', 'lane', 'pool/shell', 'ws', 'ws',
    'class', 'interactive', 'score', score)
end
"""


def test_a_claim_costs_the_same_at_200_and_at_200_000_ready_sessions(real_driver: BrokerDriver) -> None:
    """Cost is measured in commands and elements touched."""
    broker_driver = real_driver

    def fill(count: int) -> None:
        """Create ready sessions server-side for speed, in the format that `ensure` writes."""
        broker_driver.ensure("first")
        for _ in range(-(-count // 2_000)):
            broker_driver.client.eval(FILL, 1, "oah:{0}:", min(count, 2_000))

    def cost() -> dict[str, int]:
        broker_driver.client.config_resetstat()
        reply = broker_driver.claim(want=16)
        assert len(reply.sessions) == 16
        counted = {
            name: stat["calls"]
            for name, stat in broker_driver.client.info("commandstats").items()
            if "config" not in name
        }
        frees = [FreeRequest(c.session_id, c.token, TargetPlacement.READY, INTERACTIVE) for c in reply.sessions]
        broker_driver.broker.free(broker_driver.epoch, frees)
        return counted

    fill(200)
    cost()  # Warm up scripts and connections.
    small = cost()
    fill(200_000 - 200)
    assert sum(depth.sessions for depth in broker_driver.broker.queue_stats().ready) > 199_000
    large = cost()
    assert large == small
    per_session = sum(calls for name, calls in large.items() if name != "cmdstat_info") / 16
    assert per_session < 16
    broker_driver.client.flushall()  # Skip the audit of 200,000 sessions.
    open_epoch(broker_driver.broker)


def test_idle_waiting_costs_less_than_one_command_a_second(real_driver: BrokerDriver) -> None:
    broker_driver = real_driver
    broker_driver.broker.wait(W1, [LANE], timeout=timedelta(milliseconds=10))
    broker_driver.client.config_resetstat()
    broker_driver.broker.wait(W1, [LANE], timeout=timedelta(seconds=1.5))
    stats = broker_driver.client.info("commandstats")
    assert {
        name: stat["calls"] for name, stat in stats.items() if name not in ("cmdstat_info", "cmdstat_config|resetstat")
    } == {"cmdstat_blpop": 1}


# Outages and restarts


def test_unreachable_server_raises_unavailable(tmp_path: Path) -> None:
    broker = open_broker(f"unix://{tmp_path}/nobody", options=SHORT)
    for call in (broker.read_epoch, broker.now, broker.list_workers, lambda: broker.wait(W1, [], timeout=LEASE)):
        with pytest.raises(Unavailable) as caught:
            call()
        assert caught.value.code == "redis_unreachable"
    broker.publish_event_hints([(S, 1)])  # Publishing is best effort.
    broker.close()


def test_broker_reconnects_after_empty_restart(own_server: RealServer) -> None:
    broker = own_server.broker()
    epoch = open_epoch(broker)
    broker_driver = BrokerDriver(broker, epoch, own_server.client())
    token = broker_driver.take()
    assert broker.wait(W1, [LANE], timeout=LEASE) is WakeKind.WORK
    waiting: list[Any] = []
    thread = threading.Thread(target=lambda: waiting.append(_caught(lambda: broker.wait(W1, [LANE], timeout=LEASE))))
    thread.start()
    eventually(lambda: own_server.client().info("clients")["blocked_clients"] == 1)
    own_server.stop()
    thread.join(60)
    assert isinstance(waiting[0], Unavailable)
    with pytest.raises(Unavailable):
        broker_driver.renew(W1, (S, token))
    own_server.start()
    with pytest.raises(EpochMismatch):
        broker_driver.renew(W1, (S, token))
    view = broker.read_epoch()
    assert view.id is None
    assert broker.mint(EpochId("e2"), seen=None)
    broker_driver.epoch = EpochId("e2")
    assert broker_driver.restore(S, W1, token)
    assert broker.open(broker_driver.epoch)
    assert broker_driver.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    broker.close()


def test_an_old_snapshot_under_the_same_epoch_id_is_noticed(own_server: RealServer) -> None:
    """A changed server `run_id` blocks claims even when the epoch ID matches."""
    broker, other = own_server.broker(), own_server.broker()
    epoch = open_epoch(broker)
    broker_driver = BrokerDriver(broker, epoch, own_server.client())
    broker_driver.enqueue_run("a")
    own_server.client().save()
    token = broker_driver.claim().sessions[0].token
    own_server.stop()
    own_server.start()
    assert own_server.client().hget("oah:{0}:epoch", "id") == epoch.encode()
    for each in (broker, other):
        with pytest.raises(EpochMismatch):
            each.claim(epoch, ClaimRequest(W2, ClaimToken("f" * 32), LEASE, 1, 1, ORDER))
        with pytest.raises(EpochMismatch):
            each.release(epoch, [ReleaseRequest(SessionId("a"), token, INTERACTIVE)])
    view = broker.read_epoch()
    assert view.id == epoch
    assert view.run_id != view.server_run_id
    # Renewals continue, because no new epoch can be created during a SQL outage.
    assert broker.renew(epoch, W1, [], lease=LEASE, counter=9).states == ()
    assert broker.mint(EpochId("e2"), seen=epoch)
    broker_driver.epoch = EpochId("e2")
    assert broker_driver.restore("a", W1, token)
    assert broker.open(broker_driver.epoch)
    assert other.claim(broker_driver.epoch, ClaimRequest(W2, ClaimToken("f" * 32), LEASE, 1, 1, ORDER)).sessions == ()
    for each in (broker, other):
        each.close()


def test_broker_reconnects_after_demotion(own_server: RealServer) -> None:
    broker = own_server.broker()
    broker_driver = BrokerDriver(broker, open_epoch(broker), own_server.client())
    token = broker_driver.take()
    before = own_server.client().info("clients")["connected_clients"]
    own_server.client().replicaof("127.0.0.1", "1")
    with pytest.raises(Unavailable):
        broker_driver.renew(W1, (S, token))
    eventually(
        lambda: own_server.client().info("clients")["connected_clients"] < before, description="the connection is left"
    )
    own_server.client().replicaof("no", "one")
    assert broker_driver.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    broker.close()


def test_stopped_server_times_out(own_server: RealServer) -> None:
    broker = own_server.broker(SHORT)
    asking = own_server.broker(BrokerOptions(answer_timeout=timedelta(hours=1), submit_timeout=SHORT.submit_timeout))
    with closing(own_server.broker()) as patient:
        broker_driver = BrokerDriver(patient, open_epoch(patient), own_server.client())
        token = broker_driver.take()
        broker_driver.enqueue_run("x")
    broker_driver.broker = broker
    eventually(lambda: _caught(lambda: broker_driver.renew(W1, (S, token))) is None, description="it is connected")
    asking.enqueue(broker_driver.epoch, [], fail_fast=True)
    own_server.signal(signal.SIGSTOP)
    began = time.monotonic()
    with pytest.raises(Unavailable) as caught:
        broker_driver.renew(W1, (S, token))
    assert caught.value.code == "redis_timeout"
    assert time.monotonic() - began > 0.4
    with pytest.raises(Unavailable):
        asking.enqueue(
            broker_driver.epoch, [EnqueueRequest(SessionId("y"), RunId("r"), LANE, WS, INTERACTIVE)], fail_fast=True
        )
    with pytest.raises(Unavailable):
        asking.notify_workers([W1], fail_fast=True)
    own_server.signal(signal.SIGCONT)
    eventually(lambda: _caught(lambda: broker_driver.renew(W1, (S, token))) is None, description="it answers again")
    broker.close()
    asking.close()


# Lost replies


class DroppingProxy:
    """Proxy that closes the connection in place of a fraction of replies."""

    def __init__(self, target: Path, path: Path, *, share: float) -> None:
        self.url = f"unix://{path}"
        self._target, self._share, self._chance = target, share, random.Random(7)
        self.dropped = 0
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(str(path))
        self._listener.listen(64)
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            server.connect(str(self._target))
            threading.Thread(target=self._pump, args=(client, server, False), daemon=True).start()
            threading.Thread(target=self._pump, args=(server, client, True), daemon=True).start()

    def _pump(self, source: socket.socket, sink: socket.socket, answers: bool) -> None:
        try:
            while data := source.recv(65536):
                if answers and self._chance.random() < self._share:
                    self.dropped += 1
                    break
                sink.sendall(data)
        except OSError:
            pass
        for each in (source, sink):
            try:
                each.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass


@pytest.mark.journey
def test_lost_replies_cause_no_duplicate_or_stuck_sessions(real_driver: BrokerDriver, tmp_path: Path) -> None:
    """The worker retries over a connection that loses 15% of replies."""
    broker_driver = real_driver
    proxy = DroppingProxy(
        Path(broker_driver.client.connection_pool.connection_kwargs["path"]), tmp_path / "p", share=0.15
    )
    broker = open_broker(proxy.url)
    total = 300
    broker_driver.broker.ensure(
        broker_driver.epoch, [EnsureRequest(SessionId(f"s{n}"), LANE, WS, INTERACTIVE) for n in range(total)]
    )
    worked: list[str] = []
    for counter in itertools.count(1):
        request = ClaimRequest(W1, broker_driver.request(), LEASE, counter, 7, ORDER)
        reply = _until_answered(lambda request=request: broker.claim(broker_driver.epoch, request))
        if not reply.sessions:
            break
        worked += [claimed.session_id for claimed in reply.sessions]
        frees = [FreeRequest(claimed.session_id, claimed.token, TargetPlacement.IDLE) for claimed in reply.sessions]
        freed = _until_answered(lambda frees=frees: broker.free(broker_driver.epoch, frees))
        assert {each.place for each in freed} == {Placement.IDLE}
    assert sorted(worked) == sorted(f"s{n}" for n in range(total))
    assert proxy.dropped > 10
    assert broker_driver.broker.queue_stats().leased == 0
    broker.close()
    proxy.close()


def _until_answered(call: Any) -> Any:
    for _ in range(50):
        try:
            return call()
        except Unavailable:
            continue
    raise AssertionError("never answered")


def _caught(call: Any) -> Exception | None:
    try:
        call()
    except Exception as error:
        return error
    return None
