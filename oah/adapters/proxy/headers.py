"""Rewrite what passes the proxy: keys replace placeholders in a request, and asterisks replace keys in a response."""

import base64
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
    values = (_decode_basic(value) or value for name, value in headers if name in _KEY_HEADERS)
    return {each.decode() for value in values for each in _PLACEHOLDER.findall(value)}


def build_request_headers(headers: Iterable[tuple[bytes, bytes]], keys: Mapping[str, str]) -> Headers:
    """Return the headers for the provider. Those that could select another host are dropped."""
    return [
        (name, _insert_keys(value, keys) if name in _KEY_HEADERS else value)
        for name, value in headers
        if name not in _NOT_SENT and not name.startswith((b"proxy-", b"x-forwarded-"))
    ] + [(b"accept-encoding", b"identity")]


def _insert_keys(value: bytes, keys: Mapping[str, str]) -> bytes:
    basic = _decode_basic(value)
    filled = _PLACEHOLDER.sub(lambda match: keys[match[0].decode()].encode(), basic or value)
    return filled if basic is None else b"Basic " + base64.b64encode(filled)


def _decode_basic(value: bytes) -> bytes | None:
    """Return the `USER:PASSWORD` of Basic authentication if it contains a placeholder for a secret."""
    scheme, _, encoded = value.partition(b" ")
    with suppress(ValueError):
        if scheme.lower() == b"basic" and _PLACEHOLDER.search(decoded := base64.b64decode(encoded)):
            return decoded
    return None


def list_encoded_keys(headers: Iterable[tuple[bytes, bytes]], keys: Mapping[str, str]) -> list[str]:
    """Return the texts in which a request with Basic authentication sends its keys."""
    values = (value for name, value in headers if name in _KEY_HEADERS and _decode_basic(value))
    return [_insert_keys(value, keys).partition(b" ")[2].decode().rstrip("=") for value in values]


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
    """Masks API keys that a provider repeats in its response, for example in an error.

    In a stream, only bytes that could be the start of a key are held back. `links` maps URLs in the response to their
    replacements.
    """

    def __init__(self, keys: Iterable[str], links: Mapping[bytes, bytes] | None = None) -> None:
        masks = {key.encode(): b"*" * len(key.encode()) for key in keys if len(key) >= _MIN_MASKED_BYTES}
        self._keys = masks | dict(links or {})
        self._held = b""

    def filter_headers(self, headers: Iterable[tuple[bytes, bytes]]) -> Headers:
        """Return the headers for the agent."""
        return [(name, self.mask(value)) for name, value in headers if name.lower() not in _NOT_RETURNED]

    def mask(self, data: bytes) -> bytes:
        """Replace each API key in `data` with asterisks. Use `feed` for a stream, where a key can span two chunks."""
        for key, replacement in self._keys.items():
            data = data.replace(key, replacement)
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
