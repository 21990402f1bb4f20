"""Parse and build NATS header blocks: `NATS/1.0`, `Name: value` lines, then an empty line.

A sender's headers are preserved verbatim, except for reserved names. Names are case-sensitive, as in the protocol.
"""

from collections.abc import Iterable, Sequence

from oah.gateway.protocol.commands import UTF8_ERRORS

VERSION_LINE = b"NATS/1.0"
MSG_ID = "mq9-msg-id"
PRIORITY = "mq9-priority"
TIME = "mq9-time"
ATTEMPT = "mq9-attempt"
KEY = "mq9-key"
TAGS = "mq9-tags"
TTL = "mq9-ttl"
DELAY = "mq9-delay"
DEDUP = "Nats-Msg-Id"
RESERVED_HEADERS = frozenset({MSG_ID, PRIORITY, TIME, ATTEMPT, TTL, DELAY})
"""Headers stripped from senders' messages, so that receivers see only values set by the gateway."""


def parse_headers(block: bytes) -> list[tuple[str, str]]:
    """Return a block's names and values in order, skipping malformed lines."""
    found = []
    for line in block.split(b"\r\n")[1:]:
        name, colon, value = line.decode("utf-8", UTF8_ERRORS).partition(":")
        if colon and name:
            found.append((name, value.strip()))
    return found


def get_header(of: Sequence[tuple[str, str]], name: str) -> str | None:
    """Return the first value of a header, or None."""
    return next((value for each, value in of if each == name), None)


def extract_user_headers(block: bytes) -> bytes:
    """Return the header lines to store, without the version line or reserved headers."""
    return sanitize_header_lines(block.partition(b"\r\n")[2])


def sanitize_header_lines(lines: bytes) -> bytes:
    """Remove lines that a receiver could interpret as reserved headers.

    Client parsers also split at a lone CR or LF, join lines that start with whitespace to the previous one, and trim
    names. Each of these could be used to spoof a header.
    """
    return b"".join(line + b"\r\n" for line in lines.split(b"\r\n") if _is_user_header(line))


def _is_user_header(line: bytes) -> bool:
    name, colon, _ = line.partition(b":")
    if not colon or not name.strip() or line[:1].isspace() or b"\r" in line or b"\n" in line:
        return False
    return name.strip().decode("utf-8", UTF8_ERRORS) not in RESERVED_HEADERS


def build_header_block(lines: bytes = b"", extra_headers: Iterable[tuple[str, str]] = (), *, status: str = "") -> bytes:
    """Build a header block from the gateway's headers and stored CRLF-terminated `lines`."""
    encoded = "".join(f"{name}: {value}\r\n" for name, value in extra_headers).encode("utf-8", UTF8_ERRORS)
    begin = VERSION_LINE + (b" " + status.encode() if status else b"")
    return begin + b"\r\n" + encoded + lines + b"\r\n"
