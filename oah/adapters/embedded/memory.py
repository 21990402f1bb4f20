"""In-process fakeredis server for `memory://`. Its data is lost on exit; SQL remains the source of truth."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fakeredis import FakeRedis, FakeRedisConnection, FakeServer


@dataclass(frozen=True, slots=True)
class MemoryServer:
    """Connection settings that the Redis adapter uses to reach the in-process server."""

    settings: Mapping[str, Any]
    address: str = "memory://"
    in_process: bool = True
    connection_class: type[Any] | None = FakeRedisConnection

    def close(self) -> None:
        """Do nothing, since there is no process to stop."""


def start_memory() -> MemoryServer:
    """Create an empty in-process server."""
    server = FakeServer(version=(7,), server_type="redis")
    # fakeredis creates the database at the first connection, without a lock. Two threads could each get their own.
    with FakeRedis(server=server) as client:
        client.ping()
    return MemoryServer({"server": server})
