"""Create a broker from a Redis URL or from an already started in-process or embedded server."""

from typing import Any

import redis
from redis import connection
from redis.backoff import NoBackoff
from redis.retry import Retry

from oah.adapters.redis.broker import RedisBroker
from oah.adapters.redis.connection import RedisConnection, RedisEndpoint
from oah.adapters.redis.discovery import PrimaryTracker
from oah.adapters.redis.keys import KeySpace
from oah.adapters.redis.urls import SHARDED, UrlEndpoint, parse_endpoint
from oah.ports.broker.protocol import Broker, BrokerOptions
from oah.ports.telemetry import NullTelemetry, Telemetry


def open_broker(
    url: str,
    *,
    options: BrokerOptions | None = None,
    telemetry: Telemetry | None = None,
    server: RedisEndpoint | None = None,
) -> Broker:
    """Create a broker for the URL of a Redis server, a Sentinel group or a cluster.

    For `memory://` and `embedded://`, bootstrap starts the server with `oah.adapters.embedded` and passes it as
    `server`. The broker connects on its first call, which raises `Unavailable` if that fails.

    Raises:
        InvalidRequest: If the URL is not supported.
    """
    endpoint = server if server is not None else parse_endpoint(url)
    options = options or BrokerOptions()
    keys = KeySpace(options.key_prefix, cluster=isinstance(endpoint, UrlEndpoint) and endpoint.topology in SHARDED)
    return RedisBroker(
        RedisConnection(endpoint, options, telemetry or NullTelemetry(), keys=keys, tracker=_create_tracker(endpoint))
    )


def open_client(url: str, *, options: BrokerOptions, server: RedisEndpoint | None = None) -> Any:
    """Create a plain redis-py client for the job queue, which accesses Redis directly. It connects on first use."""
    endpoint = server if server is not None else parse_endpoint(url)
    settings = {
        "socket_connect_timeout": options.connect_timeout.total_seconds(),
        "socket_timeout": options.answer_timeout.total_seconds(),
        "retry": Retry(NoBackoff(), 0),
        "protocol": 2,
        "connection_class": endpoint.connection_class or connection.Connection,
        **endpoint.settings,
    }
    if (tracker := _create_tracker(endpoint)) is not None:
        settings |= tracker.pool_settings()
    return redis.Redis(connection_pool=redis.ConnectionPool(**settings))


def _create_tracker(endpoint: RedisEndpoint) -> PrimaryTracker | None:
    return PrimaryTracker(endpoint) if isinstance(endpoint, UrlEndpoint) and endpoint.seeds else None
