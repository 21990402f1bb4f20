"""Test the proxy's side of a private network. Ordinary loopback sockets stand for those in the namespace."""

import socket
from contextlib import ExitStack
from types import SimpleNamespace

import httpx
import pytest

from oah.adapters.proxy import server
from oah.core.policy.isolation.hosts import expand
from oah.worker.state.session_network import SessionNetwork
from tests.support import eventually
from tests.support.mocks.provider import Reply, scripted_provider


@pytest.fixture
def open_network(monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)

    def start(*hosts):
        proxy = server.ProxyServer(lambda placeholders: None)
        stack.callback(proxy.stop)
        network = SessionNetwork("s1", proxy, expand(hosts))
        listeners = [socket.create_server(("127.0.0.2", port)) for port in (0, *network.ports[1:])]
        address = listeners[0].getsockname()
        close = network.serve([each.detach() for each in listeners])
        http = stack.enter_context(httpx.Client(proxy=f"http://127.0.0.2:{address[1]}", verify=False, timeout=60))

        def send(data, to=address):
            connection = stack.enter_context(socket.create_connection(to, timeout=60))
            connection.sendall(data.encode())
            return stack.enter_context(connection.makefile("rb"))

        return SimpleNamespace(**locals())

    with ExitStack() as stack:
        yield start


@pytest.fixture
def host():
    with scripted_provider() as started:
        started.entry = f"localhost:{started.server_port}"
        yield started


def tunnel(entry, path="/"):
    return f"CONNECT {entry} HTTP/1.1\r\nhost: {entry}\r\n\r\nGET {path} HTTP/1.1\r\nhost: x\r\n\r\n"


def test_allowed_host_is_reached_in_each_way(open_network, host):
    inside = open_network(host.entry)
    host.replies.append(Reply(body=[b"x" * 500_000]))
    response = inside.http.post(f"{host.url}/a?b", content=b"y" * 200_000, headers={"host": "other.test"})
    assert len(response.content) == 500_000
    assert inside.send(tunnel(host.entry, "/tunnel")).read().count(b"HTTP/1.1 200") == 2
    assert b"gpt-5" in inside.send("GET /port HTTP/1.1\r\n\r\n", ("127.0.0.2", host.server_port)).read()
    assert [(each.path, len(each.body)) for each in host.requests] == [("/a?b", 200_000), ("/tunnel", 0), ("/port", 0)]
    assert (host.requests[0].headers["host"], inside.network.take_warnings()) == (host.entry, [])


def test_other_host_is_refused_and_reported_once(open_network, host):
    inside = open_network()
    assert "not in allowed_hosts" in inside.http.get(host.url).reason_phrase
    assert inside.send(tunnel(host.entry)).readline().startswith(b"HTTP/1.1 403")
    assert inside.send("GET ftp://a.test/ HTTP/1.1\r\nhost: x\r\n\r\n").readline().startswith(b"HTTP/1.1 400")
    assert inside.network.take_warnings() == [f"refused a connection to {host.entry}: not in allowed_hosts"]
    assert (inside.network.take_warnings(), host.requests) == ([], [])


def test_allowed_name_cannot_lead_to_the_workers_loopback(open_network, host, monkeypatch):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda name, *rest: resolve("127.0.0.1" if name == "a.test" else name, *rest)
    )
    inside = open_network(f"a.test:{host.server_port}")
    assert inside.http.get(f"http://a.test:{host.server_port}").status_code == 403
    assert ("loopback" in inside.network.take_warnings()[0], host.requests) == (True, [])


def test_workers_own_proxy_gets_one_request_per_connection(open_network, host, monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, host.url.replace("//", "//me:dummy@"))
    inside = open_network("a.test")
    requests = (f"GET http://{name}/ HTTP/1.1\r\nhost: x\r\n\r\n" for name in ("a.test", "b.test"))
    assert inside.send("".join(requests)).read().count(b"HTTP/1.1 200") == 1
    assert [(each.path, each.headers["proxy-authorization"]) for each in host.requests] == [
        ("http://a.test/", "Basic bWU6ZHVtbXk=")
    ]
    assert b"the worker's proxy answered 501" in inside.send(tunnel("a.test:443")).read()


def test_further_connection_waits_and_all_end_with_the_program(open_network, host, monkeypatch):
    monkeypatch.setattr(server, "MAX_SESSION_TUNNELS", 1)
    inside, head = open_network(host.entry), f"CONNECT {host.entry} HTTP/1.1\r\nhost: x\r\n\r\n"
    with socket.create_connection(inside.address, timeout=60) as first:
        first.sendall(head.encode())
        assert first.recv(100).startswith(b"HTTP/1.1 200")
        second = inside.send(head)
        eventually(lambda: inside.proxy._unidentified)
        assert inside.proxy._open_tunnels == {"s1": 1}
    assert second.readline().startswith(b"HTTP/1.1 200")
    inside.close()
    assert second.read() == b"\r\n"
    with pytest.raises(ConnectionRefusedError):
        inside.send("")
