"""Decide which hosts a session may reach. A list of None restricts nothing."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from oah.core.parsing.hosts import format_host, parse_host
from oah.core.policy.isolation import egress
from oah.errors import Forbidden

type Hosts = Sequence[str] | None
type Endpoint = tuple[str, int]

WEB_PORTS = (80, 443)
_DEFAULT_PORTS = {**egress.PORTS, "nats": 4222}
_INTERNAL_NETWORKS = egress.parse_networks(
    ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "fc00::/7")
)
_METADATA_ADDRESSES = ("100.100.100.200", "fd00:ec2::254", "fd20:ce::254")
"""Cloud metadata services inside the allowed internal networks. The usual address is refused as link-local."""
_URL = re.compile(r"(\w+)://(?:[^/?#@]*@)?([^/?#]+)")


@dataclass(frozen=True, slots=True)
class HostLimits:
    """The hosts that a session's agent and its repository's setup command may reach at most."""

    agent: Hosts = None
    setup: Hosts = None

    def narrowed(self, own: Hosts, setup: Sequence[str]) -> HostLimits:
        """Return the limits after applying a session's own list. Its setup command may also reach the `setup` hosts."""
        return HostLimits(intersect(self.agent, own), intersect(self.setup, None if own is None else [*own, *setup]))


def expand(entries: Iterable[str]) -> frozenset[Endpoint]:
    """Return the (host, port) pairs that the entries allow. An entry without a port allows ports 80 and 443."""
    parsed = map(parse_host, entries)
    return frozenset((host, each) for host, port in parsed for each in (WEB_PORTS if port is None else (port,)))


def allows(endpoints: frozenset[Endpoint], host: str, port: int) -> bool:
    """Return whether a host, which may itself be a wildcard, is covered."""
    labels = host.split(".")
    names = (host, *(".".join(("*", *labels[first:])) for first in range(1, len(labels))))
    return any((name, port) in endpoints for name in names)


def intersect(first: Hosts, second: Hosts) -> Hosts:
    """Return the hosts and ports that both lists allow."""
    if first is None or second is None:
        return second if first is None else first
    left, right = expand(first), expand(second)
    return sorted(format_host(*each) for each in left | right if allows(left, *each) and allows(right, *each))


def require_within(requested: Hosts, limit: Hosts, *, owner: str) -> None:
    """Raise Forbidden `hosts_forbidden` if `requested` allows a host or port that `limit` does not.

    `owner` names the source of `limit` in the error message. Nothing is checked if either list is None.
    """
    if requested is None or limit is None:
        return
    allowed = expand(limit)
    if extra := [entry for entry in requested if not all(allows(allowed, *each) for each in expand([entry]))]:
        raise Forbidden(
            f"the allowed_hosts of {owner} do not include {', '.join(extra[:10])}",
            code="hosts_forbidden",
            hint=f"they are: {', '.join(limit[:20]) or 'none'}",
        )


def find_endpoint(url: str | None) -> Endpoint | None:
    """Return the host and the port of a URL, or None if it has none."""
    if (found := _URL.match(url or "")) is None:
        return None
    try:
        host, port = parse_host(found[2])
    except ValueError:
        return None
    port = port or _DEFAULT_PORTS.get(found[1].lower())
    return None if port is None or host.startswith("*") else (host, port)


def explain_refused_address(host: str, address: str) -> str | None:
    """Check the IP address that an allowed host resolves to, and return the reason if it is refused.

    A loopback address is allowed only if the host is that very address. Returns None if the connection may proceed.
    """
    if egress.is_loopback(address):
        return None if host == address else f"{address} is a loopback address"
    if address in _METADATA_ADDRESSES:
        return f"{address} is a cloud's metadata service"
    return egress.get_denial_reason(address, egress.EgressRules(allowed=_INTERNAL_NETWORKS))
