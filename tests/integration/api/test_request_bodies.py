"""Test unfinished request bodies over real connections."""

import re
import socket
from contextlib import ExitStack, closing

import httpx
import pytest

from oah.api.middleware import body_limit
from tests.support import eventually
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

LIMIT = 1_000_000


@pytest.fixture
def api(sqlite_url, tmp_path, monkeypatch):
    monkeypatch.setattr(body_limit, "KEYLESS_BYTES", 2 * LIMIT)
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path, body_bytes=LIMIT) as deployment:
        yield deployment


def send_half(api, request, key="", length=LIMIT):
    connection = socket.create_connection(("127.0.0.1", httpx.URL(api.url).port), timeout=60)
    head = f"{request} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {key}\r\ncontent-length: {length}\r\n\r\n"
    connection.sendall(head.encode() + b"x" * (length // 2))
    return connection


def test_interrupted_upload_keeps_the_earlier_file(api):
    path = f"/v1/sessions/{api.client().create_session('shell')['id']}/files/data.csv"
    with api.http() as http:
        http.put(path, content=b"whole").raise_for_status()
        send_half(api, f"PUT {path}", api.secrets["admin"]).close()
        eventually(lambda: 'method="PUT",route="other",status="400"' in http.get("/metrics").text)
        assert http.get(path).content == b"whole"


def test_no_write_route_acts_on_a_body_that_is_cut_off(api):
    session = api.client().create_session("shell")["id"]
    with api.http() as http:

        def count_refusals():
            return sum(map(float, re.findall(r'requests_total.*route="other",status="400"} (.*)', read_metrics())))

        def read_metrics():
            return http.get("/metrics").text

        requests = [
            f"{method.upper()} {re.sub('{.*?}', session, path)}"
            for path, operations in http.get("/openapi.json").json()["paths"].items()
            for method in operations.keys() - {"get", "head"}
        ]
        assert len(requests) > 50
        for request in requests:
            send_half(api, request, api.secrets["admin"], length=100).close()
        # The route's own label would appear if a request had reached it.
        eventually(lambda: count_refusals() == len(requests))
    assert api.client().session(session)["state"] == "open"


def test_keyless_senders_fill_only_their_own_buffers(api):
    path = f"/v1/sessions/{api.client().create_session('shell')['id']}/files/data.csv"
    with api.http() as http, ExitStack() as stalled:

        def find_refusal():
            stalled.enter_context(send_half(api, "POST /forge-webhooks/x"))
            response = http.post("/forge-webhooks/x", content=b"x" * LIMIT)
            return response if response.status_code == 503 else None

        assert eventually(find_refusal).headers["retry-after"] == "1"
        assert http.put(path, content=b"x" * LIMIT).status_code == 200
