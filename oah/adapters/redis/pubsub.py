"""Publish and receive (name, number) notifications, keeping only the highest number per name.

Delivery is best effort. Subscribers pick up missed changes on their next SQL poll.
"""

import threading
import time
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from redis import exceptions as foreign

from oah.adapters.redis import errors, keys
from oah.adapters.redis.connection import RedisConnection
from oah.errors import Unavailable


class PubSubChannel:
    """A pub/sub channel with one subscriber per process."""

    def __init__(self, connection: RedisConnection, key: keys.Key) -> None:
        self._connection = connection
        self._name = connection.keys.name(key)
        self._subscriber: Any = None
        self._lock = threading.Lock()

    def publish(self, hints: Sequence[tuple[str, int]]) -> None:
        """Publish notifications with the short timeout for user requests, dropping them if Redis is unavailable."""
        if not hints:
            return
        text = "\n".join(f"{number} {name}" for name, number in hints)
        try:
            self._connection.execute([["PUBLISH", self._name, text.encode("utf-8", "surrogateescape")]], fail_fast=True)
        except Unavailable:
            return  # already counted in the error metrics

    def receive(self, *, timeout: timedelta) -> list[tuple[str, int]]:
        """Wait for a notification, then drain and return all pending ones.

        Raises `Unavailable` on connection failure.
        """
        with self._lock:
            try:
                if self._subscriber is None:
                    self._subscriber = self._connection.create_subscriber()
                    self._subscriber.subscribe(self._name)
                return self._collect(timeout.total_seconds())
            except (foreign.RedisError, OSError) as error:
                self._unsubscribe()
                raise errors.translate(error, address=self._connection.endpoint.address) from error

    def close(self) -> None:
        """End the subscription."""
        with self._lock:
            self._unsubscribe()

    def _collect(self, seconds: float) -> list[tuple[str, int]]:
        latest: dict[tuple[str, int], int] = {}
        deadline = time.monotonic() + seconds
        while (remaining := deadline - time.monotonic()) > 0 or not latest:
            message = self._subscriber.get_message(timeout=0 if latest else max(remaining, 0.0))
            if message is None:
                if latest or remaining <= 0:
                    break
                continue
            for name, number in self._parse(message["data"]):
                # A number below 1 is a signal, such as "mailbox deleted". A higher number must not replace it.
                kind = (name, min(number, 1))
                latest[kind] = max(number, latest.get(kind, number))
        return [(name, number) for (name, _), number in latest.items()]

    def _parse(self, data: bytes) -> list[tuple[str, int]]:
        try:
            lines = [line.split(" ", 1) for line in data.decode().splitlines()]
            return [(name, int(number)) for number, name in lines]
        except ValueError:
            self._connection.save_poison(self._name, data)
            return []

    def _unsubscribe(self) -> None:
        if self._subscriber is not None:
            try:
                self._subscriber.close()
            except foreign.RedisError, OSError:
                pass  # the subscriber is discarded anyway
            self._subscriber = None
