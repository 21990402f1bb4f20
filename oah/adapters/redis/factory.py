"""Create a broker from a Redis URL or from an already started in-process or embedded server."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

import redis
from redis import connection
from redis.backoff import NoBackoff
from redis.retry import Retry

from oah.adapters.redis.broker import RedisBroker
from oah.adapters.redis.connection import RedisConnection, RedisEndpoint
from oah.errors import InvalidRequest
from oah.ports.broker.protocol import Broker, BrokerOptions
from oah.ports.telemetry import NullTelemetry, Telemetry

SCHEMES = ("redis", "rediss", "unix")
LOCAL_SCHEMES = ("memory", "embedded")
UNSUPPORTED_SCHEMES = ("redis+sentinel", "redis+cluster")


@dataclass(frozen=True, slots=True)
class UrlEndpoint:
    """Connection settings parsed from a Redis URL."""

    address: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    in_process: bool = False
    connection_class: type[Any] | None = None


def open_broker(
    url: str,
    *,
    options: BrokerOptions | None = None,
    telemetry: Telemetry | None = None,
    server: RedisEndpoint | None = None,
) -> Broker:
    """Create a broker for a `redis://`, `rediss://` or `unix://` URL.

    For `memory://` and `embedded://`, bootstrap starts the server with `oah.adapters.embedded` and passes it as
    `server`. The broker connects on its first call, which raises `Unavailable` if that fails.

    Raises:
        InvalidRequest: If the URL is not supported.
    """
    endpoint = server if server is not None else _parse_endpoint(url)
    return RedisBroker(RedisConnection(endpoint, options or BrokerOptions(), telemetry or NullTelemetry()))


def mask_redis_url(url: str) -> str:
    """Return the URL with its password masked."""
    parts = urlsplit(url)
    return url.replace(f":{parts.password}@", ":***@") if parts.password else url


def _parse_endpoint(url: str) -> UrlEndpoint:
    scheme = urlsplit(url).scheme
    if scheme in LOCAL_SCHEMES:
        raise InvalidRequest(f"{scheme}:// needs a server that this process starts", hint="pass `server`")
    if scheme in UNSUPPORTED_SCHEMES:
        raise InvalidRequest(f"{scheme}:// is not supported yet", hint="use redis://, rediss:// or unix://")
    if scheme not in SCHEMES:
        raise InvalidRequest(f"'{mask_redis_url(url)}' is no address of a Redis server", hint="redis://host:6379/0")
    try:
        library: Any = connection
        settings = dict(library.parse_url(url))
    except ValueError as error:
        raise InvalidRequest(f"'{mask_redis_url(url)}': {error}") from error
    connection_class = settings.pop("connection_class", None)
    return UrlEndpoint(mask_redis_url(url), settings, connection_class=connection_class)


def open_client(url: str, *, options: BrokerOptions, server: RedisEndpoint | None = None) -> Any:
    """Create a plain redis-py client for the job queue, which accesses Redis directly. It connects on first use."""
    endpoint = server if server is not None else _parse_endpoint(url)
    settings = {
        "socket_connect_timeout": options.connect_timeout.total_seconds(),
        "socket_timeout": options.answer_timeout.total_seconds(),
        "retry": Retry(NoBackoff(), 0),
        **endpoint.settings,
    }
    class_ = endpoint.connection_class or connection.Connection
    return redis.Redis(connection_pool=redis.ConnectionPool(connection_class=class_, **settings))
