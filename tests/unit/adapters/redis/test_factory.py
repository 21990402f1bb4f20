"""Test how Redis URLs are validated and opened."""

import pytest

from oah.adapters.redis.factory import open_broker
from oah.adapters.redis.urls import parse_endpoint
from oah.errors import InvalidRequest, Unavailable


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


def test_sentinel_url_separates_the_two_sets_of_credentials() -> None:
    endpoint = parse_endpoint(
        "redis+sentinel://me:p%40ss@a,[::1]:5/main/2?sentinel_password=hunter2&decode_responses=1"
    )
    assert (endpoint.seeds, endpoint.service) == ((("a", 26379), ("::1", 5)), "main")
    assert endpoint.settings == {"username": "me", "password": "p@ss", "db": 2}
    assert endpoint.sentinel_credentials == {"username": None, "password": "hunter2"}
    assert "hunter2" not in endpoint.address and "p%40ss" not in endpoint.address
