"""Parse and validate the URL of a Redis server, a Sentinel group or a cluster."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal
from urllib.parse import SplitResult, unquote, urlsplit

import redis
from redis import connection

from oah.core.parsing.masking import mask_url
from oah.errors import InvalidRequest
from oah.tls import EXCLUDED_CHECKS

Address = tuple[str, int]
type Topology = Literal["single", "sentinel", "cluster", "sharded"]
SHARDED = ("cluster", "sharded")
"""Topologies in which a command's keys must share a hash slot. `sharded` has one endpoint in front of its shards."""

_TOPOLOGIES: dict[str, Topology] = {
    "redis": "single",
    "rediss": "single",
    "unix": "single",
    "redis+sentinel": "sentinel",
    "rediss+sentinel": "sentinel",
    "redis+cluster": "cluster",
    "rediss+cluster": "cluster",
    "redis+sharded": "sharded",
    "rediss+sharded": "sharded",
}
_EXAMPLES = {
    "single": "redis://host:6379/0",
    "sentinel": "redis+sentinel://host1:26379,host2:26379/mymaster/0",
    "cluster": "redis+cluster://host1:6379,host2:6379",
    "sharded": "redis+sharded://host:6379",
}
_IGNORED_OPTIONS = ("decode_responses", "encoding", "encoding_errors", "retry_on_timeout", "retry_on_error")
"""Options that are ignored, so that OAH can share a URL with other applications.

OAH needs undecoded replies and controls its own retries.
"""


@dataclass(frozen=True, slots=True)
class UrlEndpoint:
    """Connection settings parsed from a Redis URL. `seeds` are the Sentinels or cluster nodes to ask."""

    address: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    in_process: bool = False
    connection_class: type[Any] | None = None
    topology: Topology = "single"
    seeds: tuple[Address, ...] = ()
    service: str = ""
    sentinel_credentials: Mapping[str, str | None] = field(default_factory=dict)


def parse_endpoint(url: str) -> UrlEndpoint:
    """Parse a URL without connecting. Raises `InvalidRequest`, whose message never contains the password."""
    scheme, address = url.partition("://")[0], mask_url(url)
    if scheme in ("memory", "embedded"):
        raise InvalidRequest(f"{scheme}:// needs a server that this process starts", hint="pass `server`")
    if scheme not in _TOPOLOGIES:
        raise InvalidRequest(f"'{address}' is not a valid Redis URL", hint=" or ".join(_EXAMPLES.values()))
    topology = _TOPOLOGIES[scheme]
    try:
        single, seeds, service = _split_seeds(url, topology)
        settings = _parse_single(single)
    except ValueError:
        raise InvalidRequest(
            f"'{address}' has an invalid host, port, path or option value",
            hint=f"write it like {_EXAMPLES[topology]}, and percent-encode special characters in the password",
        ) from None  # the cause may quote part of the password
    if topology in SHARDED and settings.pop("db", 0):
        raise InvalidRequest(f"'{address}': a cluster has only database 0", hint="use OAH_REDIS__KEY_PREFIX instead")
    names = ("username", "password") if topology == "sentinel" else ()
    credentials = {name: settings.pop(f"sentinel_{name}", None) for name in names}
    connection_class = settings.pop("connection_class", connection.Connection)
    _check_options(address, connection_class, settings)
    if connection_class is connection.SSLConnection:  # redis-py builds its own context.
        settings["ssl_exclude_verify_flags"] = [*settings.get("ssl_exclude_verify_flags", ()), EXCLUDED_CHECKS]
    return UrlEndpoint(
        address,
        settings,
        connection_class=connection_class,
        topology=topology,
        seeds=seeds,
        service=service,
        sentinel_credentials=credentials,
    )


def _split_seeds(url: str, topology: Topology) -> tuple[str, tuple[Address, ...], str]:
    """Return a single-server URL, the seed addresses that replace its host, and the Sentinel service name."""
    if topology in ("single", "sharded"):
        return re.sub(r"^(\w+)\+sharded", r"\1", url), (), ""
    parts = re.fullmatch(r"(\w+)\+\w+://([^/?]*@)?([^/?]*)/?([^?@]*)(\?.*)?", url)
    if parts is None:
        raise ValueError("malformed URL")
    scheme, credentials, hosts, database, query = parts.groups("")
    service = ""
    if topology == "sentinel":
        service, _, database = database.partition("/")
        if not service:
            raise ValueError("no service name")
    seeds = tuple(_to_address(urlsplit(f"//{host}"), 26379 if service else 6379) for host in hosts.split(","))
    return f"{scheme}://{credentials}/{int(database.rstrip('/') or 0)}{query}", seeds, unquote(service)


def _to_address(parts: SplitResult, default_port: int) -> Address:
    if not parts.hostname:
        raise ValueError("no host")
    return parts.hostname, parts.port or default_port


def _parse_single(url: str) -> dict[str, Any]:
    library: Any = connection
    settings = {name: value for name, value in library.parse_url(url).items() if name not in _IGNORED_OPTIONS}
    if not url.startswith("unix:"):
        if "@" in urlsplit(url).path:
            raise ValueError("unencoded / in the password")
        if library.to_bool(settings.pop("ssl", None)):
            settings["connection_class"] = connection.SSLConnection
    if "ssl_cert_reqs" in settings:
        settings["ssl_cert_reqs"] = settings["ssl_cert_reqs"].lower().removeprefix("cert_")
    return settings


def _check_options(address: str, connection_class: type[Any], settings: Mapping[str, Any]) -> None:
    """Let redis-py validate each option now, rather than on the first connection."""
    for name, value in settings.items():
        try:
            redis.ConnectionPool(connection_class=connection_class, **{name: value}).make_connection()
        except (TypeError, ValueError, AttributeError, redis.RedisError) as error:
            needs_tls = name.startswith("ssl_") and connection_class is not connection.SSLConnection
            raise InvalidRequest(
                f"'{address}': option '{name}' is unknown or has an invalid value",
                hint="TLS options need rediss://" if needs_tls else "see docs/how-to/redis.md",
            ) from error
