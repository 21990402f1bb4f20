"""Provide real brokers, application databases and envelopes for event bus tests."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine

from oah.adapters.system.clock import SystemClock
from oah.bus import Caller, Request
from oah.bus.transports import open_transport
from oah.cli.supervisor.stack import free_port
from oah.core.model.messaging.bus import Envelope, MessageKind, to_microseconds
from oah.errors import Unavailable
from tests.support.servers.rocketmq.server import Cluster, RocketMqBus
from tests.support.servers.servers_redis import RealServer, valkey_binary
from tests.support.waiting import eventually

BROKERS = ["redis", pytest.param("nats", marks=pytest.mark.system)]


class RedisBus(RealServer):
    def flush(self) -> None:
        with self.client() as client:
            client.flushall()


class NatsBus:
    def __init__(self, directory: Path, config: str = "") -> None:
        self.port = free_port()
        self.url = f"nats://127.0.0.1:{self.port}"
        self._store = directory / "jetstream"
        self._config = directory / "nats.conf"
        self._config.write_text(f'listen: 127.0.0.1:{self.port}\njetstream {{ store_dir: "{self._store}" }}\n{config}')

    def start(self) -> None:
        binary = shutil.which("nats-server") or "/usr/sbin/nats-server"
        self._process = subprocess.Popen([binary, "-c", self._config], stderr=subprocess.DEVNULL)
        eventually(self._is_listening, within=60, description="nats-server listens")

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

    remove = stop

    def flush(self) -> None:
        self.stop()
        shutil.rmtree(self._store)
        self.start()

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


@contextmanager
def running_broker(kind: str, directory: Path, nats_config: str = "") -> Iterator[RedisBus | NatsBus | RocketMqBus]:
    with ExitStack() as stack:
        if kind == "rocketmq":
            broker = RocketMqBus(Cluster(directory / "rocketmq", stack))
        else:
            broker = RedisBus("bus", valkey_binary()) if kind == "redis" else NatsBus(directory, nats_config)
            stack.callback(broker.remove)
        broker.start()
        yield broker


def create_streams(broker: RedisBus | NatsBus | RocketMqBus, *streams: str, url: str | None = None) -> None:
    """Run the setup commands of these streams, if the broker has any, and wait for their effect."""

    def are_ready() -> bool:
        try:
            for stream in streams:
                transport.check_setup(stream)
        except Unavailable as error:
            raise AssertionError(error) from error
        return True

    with closing(open_transport(url or broker.url)) as transport:
        if commands := [command for stream in streams for command in transport.setup_commands(stream)]:
            broker.set_up(commands)
            eventually(are_ready, within=30, every=0.2)


@contextmanager
def open_engine(url: str) -> Iterator[Engine]:
    engine = create_engine(url.replace("postgresql://", "postgresql+psycopg://"))
    try:
        yield engine
    finally:
        engine.dispose()


def send(caller: Caller, engine: Engine, payload: str = "hello", **options: Any) -> Request:
    with engine.begin() as connection:
        return caller.send(connection, payload=payload, **{"route": "r", "capability": "noop", **options})


def make_envelope(request_id: str = "req_1", **fields: Any) -> Envelope:
    now = to_microseconds(SystemClock().now())
    envelope = Envelope(
        request_id, MessageKind.REQUEST, request_id, "a" * 32, request_id, "r", "noop", "test.1", now, "hi"
    )
    return envelope._replace(**fields)
