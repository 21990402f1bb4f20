"""Rewrite what passes the proxy: keys replace placeholders in a request, and asterisks replace keys in a response."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from oah.adapters.proxy.connection import Headers
from oah.core.parsing.retry_after import parse_retry_after
from oah.ports.proxy import PLACEHOLDER_PATTERN

_PLACEHOLDER = re.compile(PLACEHOLDER_PATTERN.encode())
_KEY_HEADERS = frozenset({b"authorization", b"x-api-key", b"api-key", b"x-goog-api-key"})
_HOP_BY_HOP = frozenset(
    {b"connection", b"keep-alive", b"te", b"trailer", b"transfer-encoding", b"upgrade", b"content-length"}
)
_NOT_SENT = _HOP_BY_HOP | {b"host", b"expect", b"accept-encoding", b"forwarded"}
_NOT_RETURNED = _HOP_BY_HOP | {b"content-encoding", b"alt-svc"}
_MIN_MASKED_BYTES = 8


def find_placeholders(headers: Iterable[tuple[bytes, bytes]]) -> set[str]:
    """Return the placeholders in a request's authentication headers."""
    return {each.decode() for name, value in headers if name in _KEY_HEADERS for each in _PLACEHOLDER.findall(value)}


def build_request_headers(headers: Iterable[tuple[bytes, bytes]], keys: Mapping[str, str]) -> Headers:
    """Return the headers for the provider. Those that could select another host are dropped."""
    return [
        (
            name,
            _PLACEHOLDER.sub(lambda match: keys[match[0].decode()].encode(), value) if name in _KEY_HEADERS else value,
        )
        for name, value in headers
        if name not in _NOT_SENT and not name.startswith((b"proxy-", b"x-forwarded-"))
    ] + [(b"accept-encoding", b"identity")]


def read_wait(headers: Mapping[str, str]) -> timedelta | None:
    """Return the wait that a response states. Model providers add a more exact header in milliseconds."""
    with suppress(KeyError, ValueError, OverflowError):
        return timedelta(milliseconds=float(headers["retry-after-ms"]))
    return parse_retry_after(headers.get("retry-after"), now=datetime.now(UTC))


def parse_cost(headers: Mapping[str, str]) -> float | None:
    """Return the cost that LiteLLM states for a response that is not streamed. It sends 0 if it knows none."""
    with suppress(KeyError, ValueError):
        return float(headers["x-litellm-response-cost"]) or None
    return None


class KeyFilter:
    """Masks keys that a provider repeats, for example in an error. Only a possible start of a key is held back."""

    def __init__(self, keys: Iterable[str]) -> None:
        self._keys = [key.encode() for key in keys if len(key) >= _MIN_MASKED_BYTES]
        self._held = b""

    def filter_headers(self, headers: Iterable[tuple[bytes, bytes]]) -> Headers:
        """Return the headers for the agent."""
        return [(name, self.mask(value)) for name, value in headers if name.lower() not in _NOT_RETURNED]

    def mask(self, data: bytes) -> bytes:
        """Replace each API key in `data` with asterisks. Use `feed` for a stream, where a key can span two chunks."""
        for key in self._keys:
            data = data.replace(key, b"*" * len(key))
        return data

    def feed(self, chunk: bytes) -> bytes:
        """Return the next bytes that are safe to send."""
        data = self.mask(self._held + chunk)
        end = min((_find_partial_key(data, key) for key in self._keys), default=len(data))
        self._held = data[end:]
        return data[:end]

    def flush(self) -> bytes:
        """Return the rest, at the end of the body."""
        return self._held


def _find_partial_key(data: bytes, key: bytes) -> int:
    start = data.find(key[:1], max(len(data) - len(key) + 1, 0))
    while start >= 0 and not key.startswith(data[start:]):
        start = data.find(key[:1], start + 1)
    return len(data) if start < 0 else start
