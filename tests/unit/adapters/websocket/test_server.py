"""A worker's endpoint outlives the container's process limit."""

import socket
import threading

import httpx

from oah.adapters.websocket.server import open_server
from oah.ports.worker_server import EndpointResponse


def test_endpoint_answers_again_after_a_thread_could_not_start(monkeypatch, caplog):
    page = EndpointResponse(status=200, body=b"ok", content_type="text/plain")
    server = open_server(host="127.0.0.1", port=0, page=lambda request: page, websocket_handler=print)
    serving = threading.Thread(target=server.serve, daemon=True)
    serving.start()
    start = threading.Thread.start
    refused = threading.Event()

    def start_or_refuse(thread):
        if threading.current_thread() is serving and not refused.is_set():
            refused.set()
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_refuse)
    for _ in range(2):
        refused.clear()
        with socket.create_connection(server.address):
            assert refused.wait(60)
        assert httpx.get(f"http://127.0.0.1:{server.address[1]}/healthz", trust_env=False, timeout=30).text == "ok"
    server.shutdown()
    serving.join(60)
    assert not serving.is_alive()
    assert "can't start new thread" in caplog.text
