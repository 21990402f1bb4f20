"""Parse the entries of a host list, such as `example.com`, `*.example.com` or `localhost:5432`."""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address

LOCALHOST = "localhost"
"""With a port, this name stands for a service on the worker's host, which appears on the session's own localhost."""
MAX_HOSTS = 500
MAX_LOCAL_PORTS = 16
_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_ENTRY = re.compile(rf"(?:\[([0-9a-f:.]+)\]|((?:\*\.)?(?:{_LABEL}\.)*{_LABEL})\.?)(?::([0-9]{{1,5}}))?")


def parse_host(entry: str) -> tuple[str, int | None]:
    """Return an entry's host in its normal form, without brackets, and its port. Raises ValueError."""
    found = _ENTRY.fullmatch(entry.lower()) if len(entry) <= 261 else None
    if found is None:
        raise ValueError(f"{entry[:80]!r} is not a host: expected NAME, *.NAME or an address, with an optional :PORT")
    host, port = found[2] or str(IPv6Address(found[1])), None if found[3] is None else int(found[3])
    if found[2] and re.fullmatch(r"[0-9]+|0x[0-9a-f]*", host.rpartition(".")[2]):
        host = str(IPv4Address(host))  # Resolvers also read 127.1 and 0x7f000001 as addresses.
    if port is not None and not 1 <= port <= 65_535:
        raise ValueError(f"the port of {entry} must be 1 to 65535")
    return LOCALHOST if host in ("127.0.0.1", "::1") else host, port


def format_host(host: str, port: int | None) -> str:
    """Return the entry for a host and a port."""
    return (f"[{host}]" if ":" in host else host) + ("" if port is None else f":{port}")


def normalize_hosts(entries: Iterable[str]) -> list[str]:
    """Validate a host list, and return it without repeated entries. Raises ValueError."""
    parsed = dict.fromkeys(map(parse_host, entries))
    if (LOCALHOST, None) in parsed:
        raise ValueError("a session has its own localhost; name a port, such as localhost:5432, to reach the worker's")
    if sum(host == LOCALHOST for host, _ in parsed) > MAX_LOCAL_PORTS:
        raise ValueError(f"at most {MAX_LOCAL_PORTS} ports of localhost can be listed")
    return [format_host(*each) for each in parsed]
