"""Parse the URL of a RocketMQ bus: `rocketmq://ACCESS_KEY:SECRET@HOST:PORT?OPTION=VALUE`."""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from oah.errors import InvalidRequest

TLS_SCHEME = "rocketmq+tls"
ROCKETMQ_SCHEMES = ("rocketmq", TLS_SCHEME)
DEFAULT_PORT = 8081
GROUP_RETRIES = 1_000_000
"""The consumer group's retry limit.

It is high enough to keep a message out of the broker's dead-letter queue, however many readers die while they hold it.
"""

_OPTIONS = {
    "ca": (".+", "a file"),
    "cluster": (r"[\w.-]+", "a cluster's name"),
    "namespace": (r"[\w-]+", "an instance's ID"),
    "prefix": (r"[\w-]{1,24}", "1 to 24 letters, digits, '_' or '-'"),
}


class Address(NamedTuple):
    """The gRPC endpoint of a proxy."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RocketMqUrl:
    """The proxy, the credentials and the names of a bus."""

    address: Address
    access_key: str
    secret: str = field(repr=False)
    tls: bool
    ca: str | None = None
    cluster: str = "DefaultCluster"
    namespace: str = ""
    prefix: str = "oah"

    @classmethod
    def parse(cls, url: str) -> RocketMqUrl:
        """Parse and check a URL. Raises InvalidRequest."""
        parts = urlsplit(url)
        address = _parse_address(parts)
        access_key = unquote(parts.username or "")
        secret = unquote(parts.password or "")
        if bool(access_key) != bool(secret) or not re.fullmatch("[!-~]*", access_key):
            raise InvalidRequest("the bus URL has invalid credentials: expected ACCESS_KEY:SECRET@ before the host")
        tls = parts.scheme == TLS_SCHEME
        return cls(address=address, access_key=access_key, secret=secret, tls=tls, **_parse_options(parts))

    def resource_name(self, stream: str) -> str:
        """Return the name of both the topic and the consumer group of a stream."""
        return f"{self.prefix}-bus_{stream.replace('.', '_')}"

    def setup_commands(self, stream: str) -> list[str]:
        """Return the commands that create or correct a stream's topic and group."""
        name = self.resource_name(stream)
        return [
            f"mqadmin updateTopic -c {self.cluster} -t {name} -r 1 -w 1 -a +message.type=FIFO",
            f"mqadmin updateSubGroup -c {self.cluster} -g {name} -o true -r {GROUP_RETRIES}",
        ]


def _parse_address(parts: SplitResult) -> Address:
    try:
        is_alone = parts.path in ("", "/") and not parts.fragment and "@" not in parts.query
        if is_alone and parts.hostname and re.fullmatch(r"[\w.:-]+", parts.hostname) and parts.port != 0:
            return Address(parts.hostname, parts.port or DEFAULT_PORT)
    except ValueError:
        pass
    raise InvalidRequest(
        "the bus URL has an invalid address: expected the HOST:PORT of one RocketMQ proxy, without a path",
        hint="give several proxies one DNS name, and percent-encode the secret",
    )


def _parse_options(parts: SplitResult) -> dict[str, str]:
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    for name, value in options.items():
        if name not in _OPTIONS:
            message = f"unknown bus URL option {name!r}: expected {', '.join(_OPTIONS)}"
            raise InvalidRequest(message, hint=f"for TLS, use {TLS_SCHEME}://" if name in ("tls", "ssl") else None)
        pattern, expected = _OPTIONS[name]
        if not re.fullmatch(pattern, value, re.ASCII) or (name == "ca" and not Path(value).is_file()):
            raise InvalidRequest(f"{name} in the bus URL must be {expected}, got {value!r}")
    if "ca" in options and parts.scheme != TLS_SCHEME:
        raise InvalidRequest(f"ca in the bus URL needs the scheme {TLS_SCHEME}://")
    return options
