"""Tests for binding a worker's private endpoint."""

import socket
import threading

import pytest

from oah.adapters.agents.terminal.live_view import LiveViewRegistry
from oah.adapters.system.clock import SystemClock
from oah.adapters.websocket.server import open_server
from oah.errors import Unavailable
from oah.ports.telemetry import NullTelemetry
from oah.runtime.probe import ProbeRoutes
from oah.worker.attach.server import AttachServer
from tests.support.waiting import eventually


def _endpoint(host: str, port: int) -> AttachServer:
    return AttachServer(
        host=host,
        port=port,
        token="t",
        pages=ProbeRoutes(reasons=list, metrics=lambda: (b"", "text/plain")),
        terminals=LiveViewRegistry(),
        serve_files=lambda connection, session_id: None,
        open_server=open_server,
        clock=SystemClock(),
        telemetry=NullTelemetry(),
    )


def test_concurrent_workers_bind_distinct_ports() -> None:
    """All workers request the same port, so checking before binding would race."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        wanted = probe.getsockname()[1]
    endpoints = [_endpoint("127.0.0.1", wanted) for _ in range(6)]
    threads = [threading.Thread(target=endpoint.run) for endpoint in endpoints]
    for thread in threads:
        thread.start()
    eventually(lambda: all(endpoint.address for endpoint in endpoints), within=10, description="all listen")
    ports = [endpoint.address[1] for endpoint in endpoints if endpoint.address]
    assert wanted in ports
    assert len(set(ports)) == 6
    for endpoint, thread in zip(endpoints, threads, strict=True):
        endpoint.interrupt()
        thread.join(60)
        assert not thread.is_alive()


def test_non_local_bind_address_raises() -> None:
    with pytest.raises(Unavailable) as error:
        _endpoint("192.0.2.1", 0).run()
    assert error.value.code == "address_taken"
