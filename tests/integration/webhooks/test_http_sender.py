"""Test address validation, deadlines and error reporting for outbound HTTP."""

import socket
import ssl
import threading
from datetime import timedelta
from typing import Any

import pytest

from oah.adapters.http.sender import HttpCoreSender
from oah.core.policy.isolation.egress import EgressRules
from oah.ports.http import HttpFailure, HttpFault, HttpRequest, HttpResponse
from tests.support.mocks.receiver import NAME, Receiver, receiving, status

OPEN = HttpCoreSender(EgressRules(allow_private=True))
STRICT = HttpCoreSender(EgressRules())


def failed(answer: HttpResponse | HttpFailure) -> HttpFault:
    assert isinstance(answer, HttpFailure), answer
    return answer.fault


def answered(answer: HttpResponse | HttpFailure) -> HttpResponse:
    assert isinstance(answer, HttpResponse), answer
    return answer


def resolve(monkeypatch: pytest.MonkeyPatch, *answers: list[str]) -> list[str]:
    """Stub DNS with one address list per lookup, repeating the last. Return the list of queried names."""
    lookups: list[str] = []
    left = list(answers)

    def getaddrinfo(host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        lookups.append(host)
        found = left.pop(0) if len(left) > 1 else left[0]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in found]

    monkeypatch.setattr("oah.adapters.http.deadline.socket.getaddrinfo", getaddrinfo)
    return lookups


def test_send_returns_status_and_excerpt(receiver: Receiver) -> None:
    receiver.answers = [status(202, "körper" * 1_000, retry_after="7")]
    answer = answered(OPEN.send(HttpRequest(f"{receiver.url}?a=1", b"{}", {"x-one": "1"}, excerpt=100)))
    assert (answer.status, answer.retry_after) == (202, timedelta(seconds=7))
    assert answer.text.startswith("körper")
    assert len(answer.text.encode()) <= 103
    [got] = receiver.got
    assert (got.path, got.body, got.headers["x-one"]) == ("/hook?a=1", b"{}", "1")
    assert got.headers["host"] == f"127.0.0.1:{receiver.port}"


def test_redirect_is_not_followed(receiver: Receiver) -> None:
    receiver.answers = [status(307, location=receiver.url)]
    assert answered(OPEN.send(HttpRequest(receiver.url, b""))).status == 307
    assert len(receiver.got) == 1


@pytest.mark.parametrize("how", ["silence", "drip"])
def test_one_deadline_bounds_all_of_a_call(receiver: Receiver, how: str) -> None:
    receiver.answers = [getattr(receiver, how)]
    assert failed(OPEN.send(HttpRequest(receiver.url, b"x", timeout=timedelta(seconds=0.5)))) is HttpFault.TIMEOUT


def test_a_large_body_and_a_huge_answer_are_bounded(receiver: Receiver) -> None:
    receiver.answers = [status(200, "x" * 5_000_000)]
    answer = answered(OPEN.send(HttpRequest(receiver.url, b"y" * 1_000_000)))
    assert len(answer.text) == 2_048
    assert len(receiver.got[0].body) == 1_000_000


def test_transport_failures_are_classified(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    receiver.answers = [receiver.hang_up]
    assert failed(OPEN.send(HttpRequest(receiver.url, b""))) is HttpFault.PROTOCOL
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert failed(OPEN.send(HttpRequest(f"http://127.0.0.1:{unused.getsockname()[1]}/", b""))) is HttpFault.CONNECT
    assert failed(OPEN.send(HttpRequest("ftp://127.0.0.1/", b""))) is HttpFault.INVALID
    assert failed(OPEN.send(HttpRequest(f"https://127.0.0.1:{receiver.port}/", b""))) is HttpFault.CONNECT

    def nothing(*_: Any, **__: Any) -> Any:
        raise socket.gaierror(-2, "Name or service not known")

    monkeypatch.setattr("oah.adapters.http.deadline.socket.getaddrinfo", nothing)
    assert failed(OPEN.send(HttpRequest("http://nowhere.example/", b""))) is HttpFault.NAME


def test_private_address_is_refused(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    for url in (receiver.url, f"http://[::ffff:127.0.0.1]:{receiver.port}/"):
        assert failed(STRICT.send(HttpRequest(url, b""))) is HttpFault.REFUSED
    resolve(monkeypatch, ["127.0.0.1"])
    answer = STRICT.send(HttpRequest(f"http://{NAME}:{receiver.port}/", b""))
    assert failed(answer) is HttpFault.REFUSED
    assert isinstance(answer, HttpFailure) and "loopback" in answer.message
    assert receiver.got == []


def test_dns_rebinding_is_prevented(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    """The name resolves to a public address first and to loopback afterwards."""
    lookups = resolve(monkeypatch, ["203.0.114.1"], ["127.0.0.1"])
    tried: list[str] = []

    def create_connection(address: tuple[str, int], *_: Any, **__: Any) -> Any:
        tried.append(address[0])
        raise OSError("unreachable")

    monkeypatch.setattr("socket.create_connection", create_connection)
    assert failed(STRICT.send(HttpRequest(f"http://{NAME}:{receiver.port}/", b""))) is HttpFault.CONNECT
    assert lookups == [NAME]
    assert tried == ["203.0.114.1"], "the connection uses the validated address"


def test_of_several_addresses_only_the_allowed_ones_are_tried(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, ["169.254.169.254", "127.0.0.1"])
    assert answered(OPEN.send(HttpRequest(f"http://{NAME}:{receiver.port}/", b""))).status == 204


def test_unresponsive_address_leaves_time_for_next(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    """DNS still lists a host that no longer responds."""
    resolve(monkeypatch, ["203.0.114.1", "127.0.0.1"])
    connect, given = socket.create_connection, list[float]()

    def create_connection(address: tuple[str, int], timeout: float, **more: Any) -> Any:
        if address[0] == "127.0.0.1":
            return connect(address, timeout, **more)
        given.append(timeout)
        raise TimeoutError("timed out")

    monkeypatch.setattr("socket.create_connection", create_connection)
    call = HttpRequest(f"http://{NAME}:{receiver.port}/", b"", timeout=timedelta(seconds=60))
    assert answered(OPEN.send(call)).status == 204
    assert len(given) == 1 and given[0] <= 30


def test_tls_sends_sni_and_verifies_certificate(
    tls_receiver: tuple[Receiver, ssl.SSLContext], monkeypatch: pytest.MonkeyPatch
) -> None:
    receiver, trusting = tls_receiver
    resolve(monkeypatch, ["127.0.0.1"])
    sender = HttpCoreSender(EgressRules(allow_private=True), tls=trusting)
    assert answered(sender.send(HttpRequest(f"https://{NAME}:{receiver.port}/", b""))).status == 204
    assert receiver.names == [NAME]
    assert receiver.got[0].headers["host"] == f"{NAME}:{receiver.port}"
    assert failed(sender.send(HttpRequest(f"https://other.test:{receiver.port}/", b""))) is HttpFault.CONNECT
    assert failed(OPEN.send(HttpRequest(f"https://{NAME}:{receiver.port}/", b""))) is HttpFault.CONNECT
    assert len(receiver.got) == 1


def test_send_all_runs_concurrently(receiver: Receiver) -> None:
    """No request is answered until all have arrived."""
    everybody = threading.Barrier(16, timeout=30)
    receiver.answers = [
        lambda handler, answer=answer: (everybody.wait(), answer(handler)) for answer in (receiver.hang_up, status(204))
    ]
    calls = [HttpRequest(receiver.url, b"%d" % n, timeout=timedelta(seconds=60)) for n in range(16)]
    answers = OPEN.send_all(calls)
    assert sorted(type(each).__name__ for each in answers) == ["HttpFailure"] + ["HttpResponse"] * 15
    assert {got.body for got in receiver.got} == {call.body for call in calls}
    assert OPEN.send_all([]) == []


def test_proxy_environment_is_ignored(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    with receiving() as proxy:
        for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.port}")
        assert answered(OPEN.send(HttpRequest(receiver.url, b""))).status == 204
        assert proxy.got == []
