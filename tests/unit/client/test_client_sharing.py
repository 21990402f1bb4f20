"""One client in several processes, threads and event loops, against a server that reports each request's socket."""

import asyncio
import gc
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from oah.client import AsyncClient, Client, OwnRun
from tests.support import eventually
from tests.support.forks import call_in_child

WAITERS = 110


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.server.connected.add(self)
        try:
            super().handle()
        finally:
            self.server.connected.remove(self)

    def do_GET(self):
        name = self.path.rpartition("/")[2]
        if name.startswith("held"):
            self.server.release.wait()
        body = json.dumps({"id": name, "port": self.client_address[1]}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 2 * WAITERS

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.connected = set()
        self.release = threading.Event()


@pytest.fixture
def server():
    with Server() as started:
        threading.Thread(target=started.serve_forever, args=(0.01,)).start()
        gc.disable()  # A leaked socket must stay open.
        yield started
        gc.enable()
        started.release.set()
        started.shutdown()


CLIENTS = {
    "default": lambda url: Client(url, ""),
    "custom_transport": lambda url: Client(url, "", transport=httpx.HTTPTransport(verify=False)),
    "own_run": lambda url: OwnRun({"OAH_API_URL": url, "OAH_RUN_KEY": "key", "OAH_RUN_ID": "run_1"}).client,
}


@pytest.mark.parametrize("kind", CLIENTS)
def test_forked_child_does_not_use_its_parents_connection(server, kind):
    with CLIENTS[kind](server.url) as client:
        port = client.run("first")["port"]
        assert call_in_child(lambda: client.run("child")["port"]) != port
        call_in_child(client.close)
        assert client.run("last")["id"] == "last"
    eventually(lambda: not server.connected)


def test_waiting_threads_do_not_block_another_request(server):
    names = [f"held{number}" for number in range(WAITERS)]
    with Client(server.url, "", timeout=120, retries=0) as client, ThreadPoolExecutor(WAITERS) as threads:
        replies = threads.map(client.run, names)
        try:
            eventually(lambda: len(server.connected) == WAITERS)
            assert client.run("urgent")["id"] == "urgent"
        finally:
            server.release.set()
        assert [reply["id"] for reply in replies] == names
        eventually(lambda: len(server.connected) <= 20)
    eventually(lambda: not server.connected)


@pytest.mark.parametrize("threads", [1, 4])
def test_each_event_loop_has_connections_that_close_with_it(server, threads):
    client = AsyncClient(server.url, "", retries=0)
    names = [f"run{number}" for number in range(12)]
    with ThreadPoolExecutor(threads) as pool:
        assert list(pool.map(lambda name: asyncio.run(client.run(name))["id"], names)) == names
    eventually(lambda: not server.connected)


def test_closing_in_one_loop_leaves_the_client_usable_in_the_next(server):
    client = AsyncClient(server.url, "")

    async def lifespan():
        async with client:
            assert (await client.run("one"))["id"] == "one"
        with pytest.raises(RuntimeError, match="has been closed"):
            await client.run("late")

    asyncio.run(lifespan())
    asyncio.run(lifespan())


def test_forked_child_does_not_use_the_connection_of_an_open_loop(server):
    client = AsyncClient(server.url, "")
    with asyncio.Runner() as runner:
        port = runner.run(client.run("first"))["port"]
        assert call_in_child(lambda: asyncio.run(client.run("child"))["port"]) != port
        assert runner.run(client.run("last"))["id"] == "last"
