"""Test the encoding of IDs and durations for Redis."""

import pytest

from oah.adapters.redis.codec import as_ms, chunks, from_ms, maybe_from_ms
from oah.errors import InvalidRequest
from tests.support.servers.servers_redis import FakeServer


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
