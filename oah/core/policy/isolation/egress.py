"""Restrict the URLs and IP addresses that outbound requests may use.

A host name can resolve to any address, so the resolved address is checked on every connection, in addition to the URL.
The ranges come from the IANA special-purpose address registries.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from oah.errors import InvalidRequest

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

MAX_URL_LENGTH = 2_048
PORTS = {"http": 80, "https": 443}

_URL = re.compile(r"^(https?)://([^/?#]*)([/?][^#]*)?\Z", re.IGNORECASE)
_AUTHORITY = re.compile(r"^(?:\[([0-9A-Fa-f:.]+)\]|([A-Za-z0-9._-]+))(?::([0-9]{1,5}))?\Z")
_LABEL = re.compile(r"^[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?\Z")
_NUMBER = re.compile(r"^(?:[0-9]+|0[xX][0-9A-Fa-f]*)\Z")


class AddressRange(StrEnum):
    """Categories of non-public addresses."""

    PRIVATE = "private"
    LOOPBACK = "loopback"
    SHARED = "shared"
    """Carrier-grade NAT."""
    LINK_LOCAL = "link-local"
    """Includes cloud metadata services, which serve credentials."""
    RESERVED = "reserved"
    UNSPECIFIED = "unspecified"
    MULTICAST = "multicast"


_INTERNAL_RANGES = frozenset({AddressRange.PRIVATE, AddressRange.LOOPBACK, AddressRange.SHARED})
_FORBIDDEN_RANGES = frozenset({AddressRange.UNSPECIFIED, AddressRange.MULTICAST})

_RANGES: tuple[tuple[Network, AddressRange], ...] = tuple(
    (ip_network(network), kind)
    for kind, networks in (
        (AddressRange.UNSPECIFIED, ("0.0.0.0/8", "::/128")),
        (AddressRange.LOOPBACK, ("127.0.0.0/8", "::1/128")),
        (
            AddressRange.PRIVATE,
            ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "fec0::/10", "64:ff9b:1::/48"),
        ),
        (AddressRange.SHARED, ("100.64.0.0/10",)),
        (AddressRange.LINK_LOCAL, ("169.254.0.0/16", "fe80::/10")),
        (AddressRange.MULTICAST, ("224.0.0.0/4", "ff00::/8")),
        (AddressRange.RESERVED, ("192.0.0.0/24", "192.0.2.0/24", "192.88.99.0/24", "198.18.0.0/15", "198.51.100.0/24")),
        (
            AddressRange.RESERVED,
            ("203.0.113.0/24", "240.0.0.0/4", "2001::/23", "2001:db8::/32", "2002::/16", "3fff::/20"),
        ),
    )
    for network in networks
)
_GLOBAL_V6 = IPv6Network("2000::/3")
_EMBEDDING = (IPv6Network("::ffff:0:0/96"), IPv6Network("64:ff9b::/96"), IPv6Network("::/96"))
"""IPv6 ranges that embed an IPv4 address in their last four bytes."""


@dataclass(frozen=True, slots=True)
class EgressRules:
    """Exceptions to the ban on non-public addresses.

    `allow_private` permits private, loopback and shared addresses. `allowed` permits specific networks. Unspecified and
    multicast addresses are always rejected.
    """

    allow_private: bool = False
    allowed: tuple[Network, ...] = ()


@dataclass(frozen=True, slots=True)
class Target:
    """A parsed URL. `host` is lowercase and has no brackets, and `path` includes the query string."""

    scheme: str
    host: str
    port: int
    path: str

    @property
    def authority(self) -> str:
        """The value for the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == PORTS[self.scheme] else f"{host}:{self.port}"


def parse_networks(texts: Iterable[str]) -> tuple[Network, ...]:
    """Parse networks in CIDR notation. Raises `InvalidRequest` if one is malformed."""
    try:
        return tuple(ip_network(text.strip(), strict=False) for text in texts)
    except ValueError as error:
        raise InvalidRequest(f"invalid network: {error}", hint="an address or CIDR form, e.g. 10.1.0.0/16") from error


def parse_target_url(url: str) -> Target:
    """Parse a plain HTTP or HTTPS URL. Raises `InvalidRequest` for anything else."""
    if len(url) > MAX_URL_LENGTH or not url.isascii() or not url.isprintable() or " " in url or "\\" in url:
        raise _invalid("it must have at most 2048 printable ASCII characters and no spaces")
    found = _URL.match(url)
    if found is None:
        raise _invalid("it must begin with http:// or https:// and have no fragment")
    if "@" in found[2]:
        raise _invalid("it must not contain a user name or password")
    parts = _AUTHORITY.match(found[2])
    if parts is None:
        raise _invalid("it has no host")
    scheme = found[1].lower()
    port = PORTS[scheme] if parts[3] is None else int(parts[3])
    if not 1 <= port <= 65_535:
        raise _invalid("the port must be 1 to 65535")
    path = found[3] or "/"
    return Target(scheme, _parse_host(parts[1], parts[2]), port, path if path.startswith("/") else f"/{path}")


def _parse_host(literal: str | None, name: str | None) -> str:
    if literal is not None:
        try:
            return str(IPv6Address(literal))
        except ValueError as error:
            raise _invalid("the host is not a valid IPv6 address") from error
    assert name is not None  # the pattern captures a literal or a name
    host = name.lower()
    labels = host.removesuffix(".").split(".")
    if _NUMBER.match(labels[-1]):
        try:  # reject 127.1, 0x7f000001 and 2130706433, which some resolvers accept
            return str(IPv4Address(host))
        except ValueError as error:
            raise _invalid("the host is not a valid dotted IPv4 address") from error
    if len(host) > 253 or not all(_LABEL.match(label) for label in labels):
        raise _invalid("the host name is not valid")
    return host


def _invalid(reason: str) -> InvalidRequest:
    return InvalidRequest(f"invalid URL: {reason}", code="invalid_url")


def validate_target(where: Target, rules: EgressRules) -> None:
    """Check the URL's host without resolving it.

    Raises:
        InvalidRequest: With code `address_refused`, if the host is a disallowed address.
    """
    host = where.host.removesuffix(".")
    name = "127.0.0.1" if host == "localhost" or host.endswith(".localhost") else host
    try:
        ip_address(name)
    except ValueError:
        return  # host names are checked after resolution
    reason = get_denial_reason(name, rules)
    if reason is not None:
        raise InvalidRequest(
            f"{where.host} is not allowed: {reason}",
            code="address_refused",
            hint="an operator can allow it with OAH_WEBHOOKS__ALLOW_PRIVATE or OAH_WEBHOOKS__ALLOWED_NETWORKS",
        )


def get_denial_reason(address: str, rules: EgressRules) -> str | None:
    """Return why an address is disallowed, or None if it is allowed.

    Raises:
        ValueError: If the text is not an IP address.
    """
    found = ip_address(address.partition("%")[0])
    effective = _unwrap_ipv4(found)
    kind = classify_address(effective)
    if kind is None:
        return None
    if kind not in _FORBIDDEN_RANGES:
        if kind in _INTERNAL_RANGES and rules.allow_private:
            return None
        if any(each in network for network in rules.allowed for each in (found, effective)):
            return None
    return f"{found} is a {kind} address"


def classify_address(address: Address) -> AddressRange | None:
    """Return the address's category, or None if it is public."""
    for network, kind in _RANGES:
        if address in network:
            return kind
    if isinstance(address, IPv6Address) and address not in _GLOBAL_V6:
        return AddressRange.RESERVED
    return None


def _unwrap_ipv4(address: Address) -> Address:
    """Return the embedded IPv4 address if there is one, otherwise the address itself."""
    if isinstance(address, IPv4Address) or int(address) <= 1:
        return address
    if any(address in network for network in _EMBEDDING):
        return IPv4Address(int(address) & 0xFFFF_FFFF)
    return address


def is_loopback(host: str) -> bool:
    """Return whether the host is `localhost` or a loopback address."""
    if host == "localhost":
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
