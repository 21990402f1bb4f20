"""A connection pool for the broker's own commands."""

import os
from collections import deque
from contextlib import suppress
from typing import Any

import redis
from redis import exceptions as foreign


class CommandPool:
    """A cache of idle connections in front of a redis-py pool.

    Returning a connection to redis-py's pool and checking it out again costs more than a short command. Idle
    connections therefore stay checked out and are reused from here.
    """

    def __init__(self, pool: redis.ConnectionPool) -> None:
        self.pool = pool
        self._idle: deque[Any] = deque()

    def get_connection(self) -> Any:
        """Return a connection that is open and has no unread data."""
        try:
            connection = self._idle.pop()
        except IndexError:
            return self.pool.get_connection()
        if connection.pid != os.getpid():  # Inherited through a fork.
            return self.get_connection()
        try:
            connection.connect()  # Also follows a new primary.
        except BaseException:
            self.pool.release(connection)
            raise
        with suppress(foreign.RedisError, OSError):
            if not connection.can_read():
                return connection
        connection.disconnect()
        self.pool.release(connection)
        return self.pool.get_connection()

    def release(self, connection: Any) -> None:
        """Keep a connection for the next call."""
        self._idle.append(connection)

    def disconnect(self, *, inuse_connections: bool = True) -> None:
        """Close the idle connections, and by default also those in use."""
        with suppress(IndexError):
            while True:
                self.pool.release(self._idle.pop())
        self.pool.disconnect(inuse_connections=inuse_connections)
