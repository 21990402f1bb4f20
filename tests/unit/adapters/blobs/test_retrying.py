"""Uploads and downloads outlast a short outage of the blob store."""

import socket
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.blobs.retrying import RetryingBlobs, StartingBlobs
from oah.adapters.blobs.s3 import S3Blobs
from oah.errors import Unavailable
from tests.support.clock import ManualClock
from tests.support.servers.servers_s3 import CREDENTIALS


class FlakyBlobs(DirectoryBlobs):
    """Writes and downloads fail until `down_until`. A failing append first stores `partial` bytes."""

    def __init__(self, directory):
        super().__init__(directory)
        self.clock, self.down_until, self.partial, self.stopping = ManualClock(), 0.0, 0, False
        self.retrying = RetryingBlobs(
            self, self.clock, wait=timedelta(seconds=60), stopping=lambda: self.stopping, sleep=self.advance
        )

    def advance(self, seconds):
        self.clock.seconds += seconds

    def fail_for(self, seconds):
        self.down_until = self.clock.seconds + seconds

    def put(self, key, data):
        if self.clock.seconds < self.down_until:
            raise Unavailable("down")
        super().put(key, data)

    def get(self, key, *, limit=None):
        if self.clock.seconds < self.down_until:
            raise Unavailable("down")
        return super().get(key, limit=limit)

    def append(self, key, data):
        if self.clock.seconds < self.down_until:
            super().append(key, data[: self.partial])
            raise Unavailable("down")
        return super().append(key, data)


@pytest.fixture
def store(tmp_path):
    return FlakyBlobs(tmp_path)


@pytest.mark.parametrize("partial", [0, 2, 100])
@pytest.mark.parametrize("size_is_cached", [True, False])
def test_interrupted_append_stores_its_data_once(store, partial, size_is_cached):
    (store.retrying if size_is_cached else store).put("k", b"head ")
    store.partial = partial
    store.fail_for(2)
    assert store.retrying.append("k", b"and tail") == 13
    assert store.get("k") == b"head and tail"


def test_uploads_share_one_wait_for_each_outage(store):
    began = store.clock.seconds
    store.fail_for(100)
    for key in ("recording", "archive", "diff"):
        with pytest.raises(Unavailable):
            store.retrying.put(key, b"x")
    assert store.clock.seconds - began == 60

    store.advance(100)
    for key in ("second", "third"):
        store.fail_for(50)
        store.retrying.put(key, b"x")
    assert sorted(store.retrying.keys()) == ["second", "third"]


def test_download_for_a_save_waits_like_an_upload(store):
    store.put("k", b"data")
    store.fail_for(59)
    assert store.retrying.get("k", limit=3) == b"dat"


@pytest.mark.parametrize(
    ("method", "is_down", "waited"), [("get", True, 0), ("put", True, 0), ("get", False, 3), ("put", False, 60)]
)
def test_start_retries_only_while_the_store_passes_its_check(store, method, is_down, waited):
    starting = StartingBlobs(
        store, store.clock, wait=timedelta(seconds=60), stopping=bool, is_down=lambda _: is_down, sleep=store.advance
    )
    began = store.clock.seconds
    store.fail_for(100)
    with pytest.raises(Unavailable):
        starting.get("k") if method == "get" else starting.put("k", b"x")
    assert store.clock.seconds - began == waited


def test_s3_response_that_is_cut_halfway_is_downloaded_again(monkeypatch):
    data = bytes(range(256)) * 1000
    bodies = [data[:100_000], data]

    class Bucket(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(200)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()

        def do_GET(self):
            self.do_HEAD()
            self.wfile.write(bodies.pop(0))

    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with HTTPServer(("127.0.0.1", 0), Bucket) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        s3 = S3Blobs("bucket", endpoint=f"http://127.0.0.1:{server.server_port}", region="us-east-1")
        try:
            assert (
                RetryingBlobs(s3, ManualClock(), wait=timedelta(seconds=9), stopping=lambda: False).get("pack") == data
            )
        finally:
            server.shutdown()
    assert not bodies


def test_stopping_worker_does_not_wait(store):
    store.stopping = True
    store.fail_for(5)
    with pytest.raises(Unavailable):
        store.retrying.put("k", b"x")


def test_s3_connections_give_up_on_unacknowledged_packets(monkeypatch):
    timeouts = []

    class Bucket(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_response(200)
            self.send_header("Content-Length", "1")
            self.end_headers()

    def connect(self, address):
        timeouts.append(self.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
        socket.SocketType.connect(self, address)

    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(socket.socket, "connect", connect)
    with HTTPServer(("127.0.0.1", 0), Bucket) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert S3Blobs("bucket", endpoint=f"http://127.0.0.1:{server.server_port}", region="us-east-1").size("a") == 1
    assert timeouts == [4000]


def test_small_s3_upload_does_not_wait_for_permission(monkeypatch):
    expectations = []

    class Bucket(BaseHTTPRequestHandler):
        def do_PUT(self):
            expectations.append(self.headers["Expect"])
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(200)
            self.end_headers()

    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with HTTPServer(("127.0.0.1", 0), Bucket) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        S3Blobs("bucket", endpoint=f"http://127.0.0.1:{server.server_port}", region="us-east-1").put("a", b"data")
    assert expectations == [None]


def test_interrupted_deletion_finishes_on_a_store_that_reports_missing_objects(monkeypatch):
    objects = {"/bucket/a", "/bucket/segment"}  # The index has been deleted already.
    missing = "NoSuchKey"

    class Bucket(BaseHTTPRequestHandler):
        def answer(self, status, body=""):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        def do_HEAD(self):
            self.answer(200)

        def do_GET(self):
            self.answer(200, "<List><Contents><Key>segment</Key><Size>1</Size></Contents></List>")

        def do_DELETE(self):
            if self.path in objects:
                objects.remove(self.path)
                self.answer(204)
            else:
                self.answer(404, f"<Error><Code>{missing}</Code></Error>")

    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with HTTPServer(("127.0.0.1", 0), Bucket) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        s3 = S3Blobs("bucket", endpoint=f"http://127.0.0.1:{server.server_port}", region="us-east-1")
        try:
            assert s3.delete("a")
            assert not objects
            missing = "NoSuchBucket"
            with pytest.raises(Unavailable, match=missing):
                s3.delete("a")
        finally:
            server.shutdown()
