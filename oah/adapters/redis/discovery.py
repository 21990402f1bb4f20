"""Follow the primary of a Sentinel group, or of the cluster slot that holds OAH's keys.

redis-py's Sentinel and cluster clients find the primary, but commands do not go through them. The cluster client
repeats commands, and a Sentinel pool stays on a replaced primary for as long as that accepts writes. Instead, a thread
polls for the address, and a connection that points elsewhere reconnects before its next command.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry
from redis.sentinel import Sentinel

from oah.adapters.redis import keys
from oah.adapters.redis.urls import Address, UrlEndpoint

POLL_SECONDS = 1.0
ANSWER_SECONDS = 1.0
"""Time for one Sentinel or node to answer before the next is asked."""


class PrimaryTracker:
    """Thread-safe source of the primary's address. The last known address stays in use while discovery fails."""

    def __init__(self, endpoint: UrlEndpoint) -> None:
        self._discover = _sentinel_lookup(endpoint) if endpoint.topology == "sentinel" else _cluster_lookup(endpoint)
        self._tls = endpoint.connection_class is redis.SSLConnection
        self._address: Address | None = None
        self._failure = "no answer yet"
        self._started = threading.Lock()
        self._polled = threading.Event()
        self._closed = threading.Event()

    def pool_settings(self) -> dict[str, Any]:
        """Return the arguments that make a connection pool follow this tracker."""
        return {"connection_class": _TlsPrimaryConnection if self._tls else _PrimaryConnection, "tracker": self}

    def address(self, timeout: float | None) -> Address:
        """Return the address, waiting only for the first poll. Raises redis-py's `ConnectionError`."""
        if self._started.acquire(blocking=False):
            threading.Thread(target=self._poll, name="redis-discovery", daemon=True).start()
        self._polled.wait(timeout)
        if self._address is None:
            raise redis.ConnectionError(f"the primary is unknown: {self._failure}")
        return self._address

    def close(self) -> None:
        """Stop polling."""
        self._closed.set()

    def _poll(self) -> None:
        while not self._closed.is_set():
            try:
                self._address = self._discover()
            except Exception as error:  # noqa: BLE001 - the clients' errors have no common base class
                self._failure = str(error).partition(" : ")[0]  # Sentinel appends its connection settings
            self._polled.set()
            self._closed.wait(POLL_SECONDS)


class _PrimaryConnection(redis.Connection):
    def __init__(self, *, tracker: PrimaryTracker, **settings: Any) -> None:
        base: Any = super()
        base.__init__(**settings)
        self._tracker = tracker

    def connect(self) -> None:
        """Connect to the current primary. A pool calls this on every checkout."""
        base: Any = super()
        address = self._tracker.address(self.socket_connect_timeout)
        if address != (self.host, self.port):
            base.disconnect()
            self.host, self.port = address
        base.connect()


class _TlsPrimaryConnection(_PrimaryConnection, redis.SSLConnection):
    pass


def _client_settings(endpoint: UrlEndpoint) -> dict[str, Any]:
    inherited = ("ssl_", "username", "password")
    return {
        **{name: value for name, value in endpoint.settings.items() if name.startswith(inherited)},
        "ssl": endpoint.connection_class is redis.SSLConnection,
        "socket_connect_timeout": ANSWER_SECONDS,
        "socket_timeout": ANSWER_SECONDS,
        "retry": Retry(NoBackoff(), 0),
        "protocol": 2,
    }


def _sentinel_lookup(endpoint: UrlEndpoint) -> Callable[[], Address]:
    create: Any = Sentinel
    client = create(endpoint.seeds, sentinel_kwargs={**_client_settings(endpoint), **endpoint.sentinel_credentials})
    return lambda: client.discover_master(endpoint.service)


def _cluster_lookup(endpoint: UrlEndpoint) -> Callable[[], Address]:
    client: Any = None
    create_node: Any = ClusterNode

    def lookup() -> Address:
        nonlocal client
        if client is None:
            client = RedisCluster(
                startup_nodes=[create_node(*seed) for seed in endpoint.seeds],
                dynamic_startup_nodes=False,  # keep the URL's names, which outlive the nodes' IP addresses
                require_full_coverage=False,
                **_client_settings(endpoint),
            )
        else:
            client.nodes_manager.initialize()
        node = client.get_node_from_key(keys.EPOCH.build())
        return node.host, node.port

    return lookup
