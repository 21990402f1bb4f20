"""Choose the transport for a bus URL."""

from collections.abc import Iterable
from contextlib import closing
from importlib.util import find_spec
from urllib.parse import parse_qsl, urlencode, urlsplit

from oah.adapters.redis.factory import open_client
from oah.bus.brokers.redis import RedisBusTransport
from oah.bus.brokers.rocketmq.url import ROCKETMQ_SCHEMES, RocketMqUrl
from oah.bus.brokers.transport import DEFAULT_STREAM_LIMITS, BusTransport, StreamLimits
from oah.errors import InvalidRequest
from oah.ports.broker.protocol import BrokerOptions
lazy from oah.bus.brokers.nats.bus import NatsBusTransport  # an optional dependency
lazy from oah.bus.brokers.rocketmq.bus import RocketMqBusTransport  # an optional dependency

_NATS_SCHEMES = ("nats", "tls")
_REDIS_SCHEMES = ("redis", "rediss", "unix", "redis+sentinel", "rediss+sentinel")


def validate_bus_url(url: str) -> str:
    """Check that a transport is available for the URL, and return its scheme. Raises InvalidRequest."""
    try:
        scheme = urlsplit(url).scheme
    except ValueError as error:
        raise InvalidRequest("the bus URL is malformed") from error
    if scheme in _NATS_SCHEMES:
        _require_extra("nats", "NATS")
    elif scheme in ROCKETMQ_SCHEMES:
        _require_extra("rocketmq", "RocketMQ")
        RocketMqUrl.parse(url)
    elif scheme not in _REDIS_SCHEMES:
        expected = ", ".join(f"{each}://" for each in _REDIS_SCHEMES + _NATS_SCHEMES + ROCKETMQ_SCHEMES)
        raise InvalidRequest(f"{_describe_fault(url, scheme)}: expected {expected}", hint="`oah up` prints its bus URL")
    return scheme


def open_transport(url: str, limits: StreamLimits = DEFAULT_STREAM_LIMITS) -> BusTransport:
    """Create a transport that connects on first use. Raises InvalidRequest."""
    scheme = validate_bus_url(url)
    if scheme in ROCKETMQ_SCHEMES:
        return RocketMqBusTransport(url)
    if scheme in _NATS_SCHEMES:
        return NatsBusTransport(url, limits)
    address, _, query = url.partition("?")
    options = dict(parse_qsl(query))
    prefix = options.pop("prefix", "oah")
    url = f"{address}?{urlencode(options)}" if options else address
    return RedisBusTransport(
        lambda timeout: open_client(url, options=BrokerOptions(answer_timeout=timeout)), limits, prefix
    )


def list_setup_commands(url: str, streams: Iterable[str]) -> list[str]:
    """Return the commands that create these streams on the broker, if it needs any. Raises InvalidRequest."""
    with closing(open_transport(url)) as transport:
        return [*transport.setup_commands(stream) for stream in streams]


def _describe_fault(url: str, scheme: str) -> str:
    """Say why a URL has no transport. The URL is not quoted, because it may contain a password."""
    if not (url and url.strip()):
        return "the bus URL is empty"
    if not scheme or "://" not in url:  # `urlsplit` takes the host of HOST:PORT for a scheme.
        return "the bus URL has no scheme"
    return f"unsupported bus URL scheme {scheme!r}"


def _require_extra(extra: str, broker: str) -> None:
    if find_spec(extra) is None:
        raise InvalidRequest(
            f"a {broker} bus URL requires the {extra} extra",
            hint=f"install OAH again with the {extra} extra; see docs/how-to/install.md",
        )
