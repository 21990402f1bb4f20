"""Test maxmemory, script loss, restarts, demotion, timeouts and claim cost on real Redis servers."""

from __future__ import annotations

import itertools
import random
import signal
import socket
import threading
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.redis.factory import open_broker
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId
from oah.core.model.session import HoldReason, Placement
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
from tests.support.broker_driver import INTERACTIVE, LANE, LEASE, ORDER, W1, W2, WS, BrokerDriver, S
from tests.support.servers_redis import REDIS_7, RealServer, open_epoch, valkey_binary
from tests.support.waiting import eventually

SHORT = BrokerOptions(
    connect_timeout=timedelta(seconds=0.5),
    answer_timeout=timedelta(seconds=0.5),
    submit_timeout=timedelta(seconds=0.05),
)


@pytest.fixture
def real_desk(real_server: RealServer) -> Iterator[BrokerDriver]:
    broker = real_server.broker()
    desk = BrokerDriver(broker, open_epoch(broker), real_server.client())
    yield desk
    desk.client.config_set("maxmemory", 0)
    desk.audit()
    broker.close()


@pytest.fixture(params=["valkey", pytest.param("redis7", marks=pytest.mark.system)])
def own_server(request: pytest.FixtureRequest) -> Iterator[RealServer]:
    """Provide a dedicated server that the test can restart."""
    server = RealServer(f"own-{request.param}", valkey_binary() if request.param == "valkey" else REDIS_7)
    server.start()
    yield server
    server.remove()


# Exceeding maxmemory


def test_work_can_finish_over_maxmemory(real_desk: BrokerDriver) -> None:
    desk = real_desk
    tokens = {name: desk.take(name) for name in ("a", "b", "c", "d", "e", "f", "parked")}
    desk.free("parked", tokens["parked"], TargetPlacement.PARKED)
    desk.hear("waiting")
    desk.hear("late", "run-late", due=timedelta(seconds=1))
    desk.client.config_set("maxmemory", 1)
    with pytest.raises(Backpressure):
        desk.hear("new")
    with pytest.raises(Backpressure):
        desk.broker.enqueue(desk.epoch, [], quick=True) or desk.hear("new")
    with pytest.raises(Backpressure):
        desk.claim()
    assert desk.place("new") is Placement.IDLE
    assert desk.place("waiting") is Placement.READY
    turn = desk.broker.free_and_claim(
        desk.epoch,
        [FreeRequest(SessionId("a"), tokens["a"], TargetPlacement.READY, INTERACTIVE)],
        ClaimRequest(W1, desk.request(), LEASE, 2, 9, ORDER),
        heads=[SessionId("a")],
    )
    assert [freed.place for freed in turn.freed] == [Placement.READY]
    assert isinstance(turn.refused, Backpressure)
    # Scripts flagged to run over maxmemory still succeed.
    assert desk.renew(W1, ("b", tokens["b"])).states == (RenewalStatus.EXTENDED,)
    assert desk.place("c") is Placement.READY  # Omitted from the renewal.
    assert desk.restore("c", W1, "c" * 32)
    assert desk.free("c", "c" * 32, TargetPlacement.IDLE).place is Placement.READY  # It had queued work.
    assert desk.ensure("new").place is Placement.READY
    assert desk.hold("new", HoldReason.PAUSED) is Placement.HELD
    assert desk.ensure("new").place is Placement.READY
    assert desk.cancel("new") is Placement.IDLE
    assert desk.release("b", tokens["b"]).place is Placement.READY
    desk.client.config_set("maxmemory", 0)
    desk.pass_time(7)
    desk.client.config_set("maxmemory", 1)
    assert [e.session_id for e in desk.broker.expire(desk.epoch, limit=9)] == ["parked"]
    assert desk.recover("parked", tokens["parked"], TargetPlacement.READY).place is Placement.READY
    assert [due.run_id for due in desk.broker.tick(desk.epoch, limit=9).due] == ["run-late"]
    desk.broker.remove_due(desk.epoch, ["run-late"])  # type: ignore[list-item]
    desk.broker.notify_workers([W1])
    desk.broker.wake([LANE])
    assert desk.broker.acquire_leadership("a", lease=LEASE)
    desk.broker.resign("a")
    seen = desk.broker.read_epoch().id
    assert desk.broker.mint(EpochId("next"), seen=seen)
    assert desk.broker.open(EpochId("next"))
    assert desk.broker.server_info()["maxmemory"] == "1"
    desk.client.config_set("maxmemory", 0)
    desk.epoch = EpochId("next")
    assert desk.claim(want=9).sessions


# Scripts


def test_script_reload_retries_only_failed_calls(real_desk: BrokerDriver) -> None:
    desk = real_desk
    for n in range(6):
        desk.hear(f"s{n}")
    first = desk.claim(want=3)
    desk.broker.renew(
        desk.epoch, W1, [HeldLease(c.session_id, c.token) for c in first.sessions], lease=LEASE, counter=1
    )
    desk.client.script_flush()
    # The pipeline has an uncached free script and a cached claim script. The claim must run only once.
    desk.claim(W2, want=1)
    desk.client.config_resetstat()
    frees = [FreeRequest(c.session_id, c.token, TargetPlacement.IDLE) for c in first.sessions]
    turn = desk.broker.free_and_claim(desk.epoch, frees, ClaimRequest(W1, desk.request(), LEASE, 2, 1, ORDER))
    assert [freed.place for freed in turn.freed] == [Placement.IDLE] * 3
    assert turn.claim is not None
    assert len(turn.claim.sessions) == 1
    stats = desk.client.info("commandstats")
    assert stats["cmdstat_zpopmin"]["calls"] == 1
    assert (stats["cmdstat_evalsha"]["calls"], stats["cmdstat_eval"]["calls"]) == (2, 1)  # Only free is retried.
    assert desk.broker.queue_stats().leased == 2


def test_many_calls_survive_a_flush_of_scripts_in_the_middle(real_desk: BrokerDriver) -> None:
    desk = real_desk
    stop = threading.Event()

    def forget() -> None:
        while not stop.is_set():
            desk.client.script_flush()

    thread = threading.Thread(target=forget)
    thread.start()
    try:
        for n in range(200):
            desk.take(f"s{n}")
    finally:
        stop.set()
        thread.join()
    assert desk.broker.queue_stats().leased == 200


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


def test_a_claim_costs_the_same_at_200_and_at_200_000_ready_sessions(real_desk: BrokerDriver) -> None:
    """Cost is measured in commands and elements touched."""
    desk = real_desk

    def fill(count: int) -> None:
        """Create ready sessions server-side for speed, in the format that `ensure` writes."""
        desk.ensure("first")
        for _ in range(-(-count // 2_000)):
            desk.client.eval(FILL, 1, "oah:{0}:", min(count, 2_000))

    def cost() -> dict[str, int]:
        desk.client.config_resetstat()
        reply = desk.claim(want=16)
        assert len(reply.sessions) == 16
        counted = {
            name: stat["calls"] for name, stat in desk.client.info("commandstats").items() if "config" not in name
        }
        frees = [FreeRequest(c.session_id, c.token, TargetPlacement.READY, INTERACTIVE) for c in reply.sessions]
        desk.broker.free(desk.epoch, frees)
        return counted

    fill(200)
    cost()  # Warm up scripts and connections.
    small = cost()
    fill(200_000 - 200)
    assert sum(depth.sessions for depth in desk.broker.queue_stats().ready) > 199_000
    large = cost()
    assert large == small
    per_session = sum(calls for name, calls in large.items() if name != "cmdstat_info") / 16
    assert per_session < 16
    desk.client.flushall()  # Skip the audit of 200,000 sessions.
    open_epoch(desk.broker)


def test_idle_waiting_costs_less_than_one_command_a_second(real_desk: BrokerDriver) -> None:
    desk = real_desk
    desk.broker.wait(W1, [LANE], timeout=timedelta(milliseconds=10))
    desk.client.config_resetstat()
    desk.broker.wait(W1, [LANE], timeout=timedelta(seconds=1.5))
    stats = desk.client.info("commandstats")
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
    broker = own_server.broker(SHORT)
    epoch = open_epoch(broker)
    desk = BrokerDriver(broker, epoch, own_server.client())
    token = desk.take()
    assert broker.wait(W1, [LANE], timeout=LEASE) is WakeKind.WORK
    waiting: list[Any] = []
    thread = threading.Thread(target=lambda: waiting.append(_caught(lambda: broker.wait(W1, [LANE], timeout=LEASE))))
    thread.start()
    eventually(lambda: own_server.client().info("clients")["blocked_clients"] == 1)
    own_server.stop()
    thread.join(60)
    assert isinstance(waiting[0], Unavailable)
    with pytest.raises(Unavailable):
        desk.renew(W1, (S, token))
    own_server.start()
    with pytest.raises(EpochMismatch):
        desk.renew(W1, (S, token))
    view = broker.read_epoch()
    assert view.id is None
    assert broker.mint(EpochId("e2"), seen=None)
    desk.epoch = EpochId("e2")
    assert desk.restore(S, W1, token)
    assert broker.open(desk.epoch)
    assert desk.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    broker.close()


def test_an_old_snapshot_under_the_same_epoch_id_is_noticed(own_server: RealServer) -> None:
    """A changed server `run_id` blocks claims even when the epoch ID matches."""
    broker, other = own_server.broker(SHORT), own_server.broker(SHORT)
    epoch = open_epoch(broker)
    desk = BrokerDriver(broker, epoch, own_server.client())
    desk.hear("a")
    own_server.client().save()
    token = desk.claim().sessions[0].token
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
    desk.epoch = EpochId("e2")
    assert desk.restore("a", W1, token)
    assert broker.open(desk.epoch)
    assert other.claim(desk.epoch, ClaimRequest(W2, ClaimToken("f" * 32), LEASE, 1, 1, ORDER)).sessions == ()
    for each in (broker, other):
        each.close()


def test_broker_reconnects_after_demotion(own_server: RealServer) -> None:
    broker = own_server.broker(SHORT)
    desk = BrokerDriver(broker, open_epoch(broker), own_server.client())
    token = desk.take()
    before = own_server.client().info("clients")["connected_clients"]
    own_server.client().replicaof("127.0.0.1", "1")
    with pytest.raises(Unavailable):
        desk.renew(W1, (S, token))
    eventually(lambda: own_server.client().info("clients")["connected_clients"] < before, what="the connection is left")
    own_server.client().replicaof("no", "one")
    assert desk.renew(W1, (S, token)).states == (RenewalStatus.EXTENDED,)
    broker.close()


def test_stopped_server_times_out(own_server: RealServer) -> None:
    broker = own_server.broker(SHORT)
    asking = own_server.broker(BrokerOptions(answer_timeout=timedelta(minutes=1), submit_timeout=SHORT.submit_timeout))
    desk = BrokerDriver(broker, open_epoch(broker), own_server.client())
    token = desk.take()
    desk.hear("x")
    asking.enqueue(desk.epoch, [], quick=True)
    own_server.signal(signal.SIGSTOP)
    began = time.monotonic()
    with pytest.raises(Unavailable) as caught:
        desk.renew(W1, (S, token))
    assert caught.value.code == "redis_timeout"
    assert 0.4 < time.monotonic() - began < 20
    began = time.monotonic()
    with pytest.raises(Unavailable):
        asking.enqueue(desk.epoch, [EnqueueRequest(SessionId("y"), RunId("r"), LANE, WS, INTERACTIVE)], quick=True)
    with pytest.raises(Unavailable):
        asking.notify_workers([W1], quick=True)
    assert time.monotonic() - began < 20, "not for the minute that other calls have"
    own_server.signal(signal.SIGCONT)
    eventually(lambda: _caught(lambda: desk.renew(W1, (S, token))) is None, what="it answers again")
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


def test_lost_replies_cause_no_duplicate_or_stuck_sessions(real_desk: BrokerDriver, tmp_path: Path) -> None:
    """The worker retries over a connection that loses 15% of replies."""
    desk = real_desk
    proxy = DroppingProxy(Path(desk.client.connection_pool.connection_kwargs["path"]), tmp_path / "p", share=0.15)
    broker = open_broker(proxy.url, options=SHORT)
    total = 300
    desk.broker.ensure(desk.epoch, [EnsureRequest(SessionId(f"s{n}"), LANE, WS, INTERACTIVE) for n in range(total)])
    worked: list[str] = []
    for counter in itertools.count(1):
        request = ClaimRequest(W1, desk.request(), LEASE, counter, 7, ORDER)
        reply = _until_answered(lambda request=request: broker.claim(desk.epoch, request))
        if not reply.sessions:
            break
        worked += [claimed.session_id for claimed in reply.sessions]
        frees = [FreeRequest(claimed.session_id, claimed.token, TargetPlacement.IDLE) for claimed in reply.sessions]
        freed = _until_answered(lambda frees=frees: broker.free(desk.epoch, frees))
        assert {each.place for each in freed} == {Placement.IDLE}
    assert sorted(worked) == sorted(f"s{n}" for n in range(total))
    assert proxy.dropped > 10
    assert desk.broker.queue_stats().leased == 0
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
