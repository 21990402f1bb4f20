"""Tests for Redis URL validation and error translation."""

from __future__ import annotations

import pytest
from redis import exceptions as foreign
from redis._parsers import BaseParser

from oah.adapters.redis import errors
from oah.adapters.redis.codec import as_ms, chunks, from_ms, maybe_from_ms
from oah.adapters.redis.factory import open_broker
from oah.adapters.redis.urls import parse_endpoint
from oah.errors import Backpressure, Broken, InvalidRequest, Rebuilding, Unavailable
from tests.support.servers.servers_redis import FakeServer


@pytest.mark.parametrize(
    "url",
    [
        "memory://",
        "embedded://",
        "redis+sentinel://:secret@a,b",
        "redis+sentinel://a,,b/main",
        "redis+sentinel://a/main/x",
        "redis+cluster://a:1/3",
        "redis://:secret/x@a",
        "redis://:1/secret@a",
        "redis://a?password=secret&colour=red",
        "redis://a?ssl_ca_certs=/ca.pem",
        "rediss://a?ssl_cert_reqs=maybe",
        "http://localhost",
        "",
        "redis://localhost:port/0",
        "redis://localhost/0?socket_timeout=abc",
    ],
)
def test_invalid_urls_are_rejected(url: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        open_broker(url)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        "redis://localhost:6379/3",
        "rediss://user:secret@redis.example:6380/0",
        "unix:///tmp/some.sock",
        "redis://a?ssl=true&ssl_cert_reqs=CERT_NONE",
        "rediss+sentinel://a,b/main",
        "redis+cluster://a:1,b/0",
        "redis://localhost/0?socket_timeout=9&max_connections=3",
    ],
)
def test_valid_urls_connect_lazily(url: str, monkeypatch) -> None:
    addresses = []
    monkeypatch.setattr("socket.socket.connect", lambda _, address: addresses.append(address))
    open_broker(url).close()
    assert addresses == []


def test_secrets_are_masked() -> None:
    broker = open_broker("redis://:secret@127.0.0.1:1/0")
    with pytest.raises(Unavailable) as caught:
        broker.now()
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("error", "expected", "kind"),
    [
        (foreign.TimeoutError("x"), Unavailable, "timeout"),
        (foreign.ConnectionError("x"), Unavailable, "connection"),
        (foreign.BusyLoadingError("x"), Unavailable, "loading"),
        (foreign.AuthenticationError("x"), Unavailable, "connection"),
        (foreign.ReadOnlyError("x"), Unavailable, "connection"),
        (foreign.OutOfMemoryError("x"), Backpressure, "backpressure"),
        (foreign.NoPermissionError("x"), Unavailable, "connection"),
        (foreign.ResponseError("BUSY Redis is busy"), Unavailable, "other"),
        (foreign.ResponseError("MISCONF Redis is configured"), Unavailable, "other"),
        (foreign.ResponseError("TRYAGAIN Multiple keys"), Unavailable, "moved"),
        (foreign.ResponseError("ERR user_script:7: bug"), Broken, "other"),
        (OSError("x"), Unavailable, "connection"),
    ],
)
def test_errors(error: Exception, expected: type[Exception], kind: str) -> None:
    assert type(errors.translate(error, address="redis://x")) is expected
    assert errors.classify_error(error) == kind


def test_oah_errors_pass_through() -> None:
    original = Rebuilding("x")
    assert errors.translate(original, address="x") is original


def test_unencodable_ids_are_rejected(fake_server: FakeServer) -> None:
    broker = fake_server.broker()
    with pytest.raises(InvalidRequest):
        broker.notify_workers(["\ud800"])  # type: ignore[list-item]


def test_durations() -> None:
    from datetime import timedelta

    assert as_ms(timedelta(seconds=1.2345)) == 1234
    assert from_ms("-7") == timedelta(milliseconds=-7)
    assert maybe_from_ms("-1") is None
    assert [len(chunk) for chunk in chunks(range(600))] == [256, 256, 88]
    assert list(chunks([])) == []


def test_sentinel_url_separates_the_two_sets_of_credentials() -> None:
    endpoint = parse_endpoint(
        "redis+sentinel://me:p%40ss@a,[::1]:5/main/2?sentinel_password=hunter2&decode_responses=1"
    )
    assert (endpoint.seeds, endpoint.service) == ((("a", 26379), ("::1", 5)), "main")
    assert endpoint.settings == {"username": "me", "password": "p@ss", "db": 2}
    assert endpoint.sentinel_credentials == {"username": None, "password": "hunter2"}
    assert "hunter2" not in endpoint.address and "p%40ss" not in endpoint.address


@pytest.mark.parametrize("reply", ["MOVED 1 a:1", "ASK 1 a:1", "TRYAGAIN x", "CLUSTERDOWN x", "MASTERDOWN x"])
def test_cluster_errors_are_transient_after_parsing(reply: str) -> None:
    error = BaseParser.parse_error(reply)
    assert errors.get_error_code(error) == reply.split(maxsplit=1)[0]
    assert type(errors.translate(error, address="x")) is Unavailable
