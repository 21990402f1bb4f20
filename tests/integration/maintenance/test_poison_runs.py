"""Test that unreadable Redis values move to dead letters exactly once."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from oah.adapters.redis.poison import MAX_EXPORT_BYTES
from oah.adapters.sql.store import open_store
from oah.errors import Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.maintenance.dead_letters import DeadLetter, DeadLetterFilter, DeadLetterKind
from oah.services.maintenance.dead_letter_sweep import PoisonSweep
from tests.support.harnesses.broker_driver import BrokerDriver
from tests.support.harnesses.store_driver import StoreDriver

SESSION = "oah:{0}:session:s"


@pytest.fixture
def store_driver(sqlite_url: str) -> Iterator[StoreDriver]:
    """Use SQLite only. Contract tests cover dead letters on PostgreSQL."""
    with closing(open_store(sqlite_url)) as store:
        yield StoreDriver(store, sqlite_url)


@pytest.fixture
def poison_sweep(broker_driver: BrokerDriver, store_driver: StoreDriver) -> PoisonSweep:
    return PoisonSweep(store_driver.store.dead_letters, broker_driver.broker)


def letters(store_driver: StoreDriver) -> list[DeadLetter]:
    listed = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(kind=DeadLetterKind.POISON)).items
    return [store_driver.store.dead_letters.get_dead_letter(each.id, None) for each in listed]


def places(redis_server: Any) -> list[bytes]:
    return sorted(key for key in redis_server.client().keys("oah:*") if b"poison" in key)


def test_poison_value_moves_to_dead_letter(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    value = b"\x00\xff garbage"
    redis_server.client().set(SESSION, value)
    broker_driver.broker._connection.save_poison("oah:{0}:lanes", b"\xff no lane")  # type: ignore[attr-defined]
    broker_driver.broker._connection.evaluate("quarantine_key", "oah:{0}:epoch", [SESSION])  # type: ignore[attr-defined]
    assert poison_sweep() == 2
    found = {each.payload["key"]: each for each in letters(store_driver)}
    assert found[SESSION].payload_bytes == value
    assert (found[SESSION].payload["form"], found[SESSION].payload["complete"]) == ("string", True)
    assert found["oah:{0}:lanes"].payload_bytes == b"\xff no lane"
    assert {each.workspace_id for each in found.values()} == {""}
    assert places(redis_server) == []
    assert poison_sweep() == 0


def test_non_string_value_is_stored_as_dump(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    redis_server.client().rpush("oah:{g}:workers", "x", "y")
    assert broker_driver.broker.list_workers() == []
    assert poison_sweep() == 1
    [letter] = letters(store_driver)
    assert (letter.payload["key"], letter.payload["form"]) == ("oah:{g}:workers", "dump")
    redis_server.client().restore("again", 0, letter.payload_bytes)
    assert redis_server.client().lrange("again", 0, -1) == [b"x", b"y"]
    assert places(redis_server) == []


class CrashingBroker:
    """Broker that fails after the dead letter is written but before the value is removed."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def list_poison_values(self) -> Any:
        return self._broker.list_poison_values()

    def drop_poison_values(self, values: Any) -> int:
        raise Unavailable("gone")


def test_interrupted_sweep_creates_no_duplicate(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    broker_driver.broker._connection.save_poison("k", b"v")  # type: ignore[attr-defined]
    with pytest.raises(Unavailable):
        PoisonSweep(store_driver.store.dead_letters, CrashingBroker(broker_driver.broker))()  # type: ignore[arg-type]
    assert poison_sweep() == 1
    [letter] = letters(store_driver)
    assert (letter.payload_bytes, letter.attempts) == (b"v", 2)


def test_reused_poison_slot_keeps_new_value(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    link = broker_driver.broker._connection  # type: ignore[attr-defined]
    link.save_poison("first", b"1")
    seen = broker_driver.broker.list_poison_values()
    for number in range(100):
        link.save_poison(f"k{number}", b"%d" % number)
    assert broker_driver.broker.drop_poison_values(seen) == 0
    assert poison_sweep() == 100
    assert {each.payload["key"] for each in letters(store_driver)} == {f"k{number}" for number in range(100)}
    assert places(redis_server) == []


def test_huge_value_is_truncated_and_retained_for_a_week(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    broker_driver.broker._connection.save_poison("k", b"x" * (MAX_EXPORT_BYTES + 10))  # type: ignore[attr-defined]
    assert poison_sweep() == 1
    [letter] = letters(store_driver)
    assert letter.payload_bytes is not None and len(letter.payload_bytes) == MAX_EXPORT_BYTES
    assert (letter.payload["complete"], letter.payload["size_bytes"]) == (False, MAX_EXPORT_BYTES + 10)
    kept = letter.payload["kept_under"]
    assert redis_server.client().strlen(kept) == MAX_EXPORT_BYTES + 10
    assert redis_server.client().ttl(kept) > 6 * 86_400
    assert poison_sweep() == 0


def test_expired_value_is_unlisted(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    broker_driver.broker._connection.save_poison("k", b"v")  # type: ignore[attr-defined]
    redis_server.client().delete("oah:{0}:poison:1")
    assert poison_sweep() == 1
    assert letters(store_driver) == []
    assert places(redis_server) == []


def test_corrupt_poison_index_is_dead_lettered(
    redis_server: Any, broker_driver: BrokerDriver, store_driver: StoreDriver, poison_sweep: PoisonSweep
) -> None:
    redis_server.client().set("oah:{0}:poison", b"garbage")
    poison_sweep()
    poison_sweep()
    assert [each.payload_bytes for each in letters(store_driver)] == [b"garbage"]
    redis_server.client().hset("oah:{0}:poison", mapping={"next": "many", "x": "y", "7": "k"})
    with closing(redis_server.broker()) as other:
        assert other.list_poison_values() == []
