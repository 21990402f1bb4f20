"""Follow the primary of a Sentinel group, or of the cluster slot that holds OAH's keys.

redis-py's cluster client repeats commands, and its Sentinel pool stays on a replaced primary for as long as that
accepts writes. Instead, a thread polls for the address, and a connection that points elsewhere reconnects before its
next command.
"""

import ipaddress
import ssl
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, override

import redis
from redis.backoff import NoBackoff
from redis.crc import key_slot
from redis.retry import Retry
from redis.sentinel import Sentinel

from oah.adapters.redis import keys
from oah.adapters.redis.urls import Address, UrlEndpoint

POLL_SECONDS = 1.0
ANSWER_SECONDS = 1.0
"""Time for one Sentinel or node to answer before the next is asked."""
_NAME_MISMATCHES = (62, 64)
"""OpenSSL's codes for a trusted certificate of another host name or IP address."""


class PrimaryTracker:
    """Thread-safe source of the primary's address. The last known address stays in use while discovery fails."""

    def __init__(self, endpoint: UrlEndpoint) -> None:
        self._discover = _sentinel_lookup(endpoint) if endpoint.topology == "sentinel" else _cluster_lookup(endpoint)
        self._tls = endpoint.connection_class is redis.SSLConnection
        self._cluster_names = [host for host, _ in endpoint.seeds] if endpoint.topology == "cluster" else []
        self.verified_name: str | None = None
        """The name that the primary's certificate last matched."""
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

    def certificate_names(self, host: str) -> list[str]:
        """Return the host names to accept in a node's TLS certificate, with the last verified name first.

        A managed cluster announces IP addresses, but its certificate has the name in the URL.
        """
        others = [name for name in self._cluster_names if _is_ip_address(host) and not _is_ip_address(name)]
        return sorted([host, *others], key=lambda name: name != self.verified_name)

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
    @override
    def _connect(self) -> Any:
        *earlier, last = self._tracker.certificate_names(self.host)
        for name in earlier:
            try:
                return self._connect_as(name)
            except ssl.SSLCertVerificationError as error:
                if error.verify_code not in _NAME_MISMATCHES:
                    raise
        return self._connect_as(last)

    def _connect_as(self, name: str) -> Any:
        base: Any = super()
        self._certificate_name = name
        connected = base._connect()
        self._tracker.verified_name = name
        return connected

    @override
    def _wrap_socket_with_ssl(self, sock: Any) -> Any:
        """Verify the chosen name. redis-py has no option for that, and always uses `host`."""
        base: Any = super()
        address = self.host
        self.host = self._certificate_name
        try:
            return base._wrap_socket_with_ssl(sock)
        finally:
            self.host = address


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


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
    """Build a function that finds the cluster's primary for OAH's hash slot.

    It asks only the URL's nodes, whose names outlive IP addresses. A node that answers is asked again next time.
    """
    seeds = deque((host, redis.Redis(host, port, **_client_settings(endpoint))) for host, port in endpoint.seeds)

    def lookup() -> Address:
        failure = None
        for _ in endpoint.seeds:
            host, client = seeds[0]
            try:
                return _find_slot_owner(client, host)
            except redis.RedisError as error:
                failure = str(error)
                client.connection_pool.disconnect()  # Its name may lead to another node by now.
                seeds.rotate(-1)
        raise redis.ConnectionError(failure)

    return lookup


def _find_slot_owner(client: Any, own_host: str) -> Address:
    slot = key_slot(keys.EPOCH.build().encode())
    for first, last, (host, port, *_), *_ in client.execute_command("CLUSTER", "SLOTS"):
        if first <= slot <= last:
            return host.decode() if host else own_host, port
    raise redis.ResponseError(f"no node serves the hash slot {slot}")
