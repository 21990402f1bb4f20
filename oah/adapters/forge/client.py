"""Send requests to a forge's API.

Requests use the worker's proxy and certificate settings, as git does. Redirects are followed only within the origin, so
the token reaches no other host. After a rate limit, a token is not used until the time that the server has named.
A poll repeats the `ETag` of its last response, because GitHub does not count a request that it answers with 304.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import ssl
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from email.message import Message
from email.utils import parsedate_to_datetime
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urljoin, urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, Request, build_opener

from oah import __version__
from oah.errors import AgentError
from oah.ports.repositories import RetryLater

_TIMEOUT_SECONDS = 30
_MAX_RESPONSE_BYTES = 16 * 1024 * 1024
_MAX_REDIRECTS = 5
_MAX_LIMIT_SECONDS = 15 * 60
"""The longest total wait for rate limits, during which the run occupies its slot."""
_DEFAULT_LIMIT_SECONDS = 60
_MAX_CACHED_BYTES = 64 * 1024 * 1024
_MAX_LOG_BYTES = 64 * 1024 * 1024
_TAIL_BYTES = 32 * 1024
_REDIRECTS = (301, 302, 307, 308)


class ForgeRefusal(AgentError):
    """The forge answered with an error, whose HTTP status is `status`."""

    def __init__(self, message: str, *, code: str, status: int) -> None:
        super().__init__(message, code=code)
        self.status = status


@dataclass(frozen=True, slots=True)
class Response:
    """A successful response. The body of a 304 is empty."""

    status: int
    headers: Message
    body: bytes


class ForgeClient:
    """A thread-safe JSON client. `monotonic` is the clock for rate limits.

    Methods raise AgentError, or RetryLater during a rate limit.
    """

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._limited_until: dict[tuple[str, bytes], float] = {}
        self._cache = _ResponseCache()

    def call(self, token: str, method: str, url: str, body: dict[str, Any] | None = None) -> Any:
        """Return the response's document."""
        return parse_json(url, self.send(token, method, url, body).body)

    def poll(self, token: str, url: str) -> Any:
        """Return the document at a URL, which is transferred only if it has changed since the last poll."""
        key = (url, _digest(token))
        tag, body = self._cache.get(key)
        response = self.send(token, "GET", url, headers={"If-None-Match": tag} if tag else {})
        if response.status != 304:
            body = response.body
            self._cache.put(key, response.headers.get("ETag", ""), body)
        return parse_json(url, body)

    def read_tail(self, token: str, url: str) -> str:
        """Return the end of a log. Forges redirect to their storage, which gets no token."""
        try:
            try:
                return _read_tail(url, token)
            except HTTPError as error:
                target = urljoin(url, error.headers.get("Location", ""))
                if error.code not in _REDIRECTS or urlsplit(target).scheme not in ("https", urlsplit(url).scheme):
                    raise
                error.close()
            return _read_tail(target, token if urlsplit(target)[:2] == urlsplit(url)[:2] else None)
        except HTTPError as error:
            with error:
                raise _describe(error, "GET", url, token) from None

    def send(
        self, token: str, method: str, url: str, body: dict[str, Any] | None = None, headers: Mapping[str, str] = {}
    ) -> Response:
        """Return the whole response."""
        key = (urlsplit(url).netloc, _digest(token))
        if (left := self._limited_until.get(key, 0) - self._monotonic()) > 0:
            raise _rate_limit(url, left)
        for _ in range(_MAX_REDIRECTS):
            try:
                with _open(token, method, url, body, headers) as got:
                    return Response(got.status, got.headers, got.read(_MAX_RESPONSE_BYTES))
            except HTTPError as error:
                with error:
                    if error.code == 304 and headers:
                        return Response(error.code, error.headers, b"")
                    if (wait := _read_wait(error.code, error.headers)) is not None:
                        self._limited_until[key] = self._monotonic() + wait
                        raise _rate_limit(url, wait) from None
                    if error.code not in _REDIRECTS:
                        raise _describe(error, method, url, token) from None
                    url = _follow(url, error.headers.get("Location", ""))
        raise AgentError(f"{url} redirects too often", code="pull_request_failed")


def parse_json(url: str, body: bytes) -> Any:
    """Return the document in a response from `url`. Raises AgentError."""
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        raise _not_json(url) from None


class _ResponseCache:
    """The `ETag` and body of the most recently used responses."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries: OrderedDict[tuple[str, bytes], tuple[str, bytes]] = OrderedDict()
        self._size = 0

    def get(self, key: tuple[str, bytes]) -> tuple[str, bytes]:
        with self._lock:
            if key in self._entries:
                self._entries.move_to_end(key)
            return self._entries.get(key, ("", b""))

    def put(self, key: tuple[str, bytes], tag: str, body: bytes) -> None:
        with self._lock:
            self._remove(key)
            if tag:
                self._entries[key] = (tag, body)
                self._size += self._measure(key)
            while self._size > _MAX_CACHED_BYTES:
                self._remove(next(iter(self._entries)))

    def _remove(self, key: tuple[str, bytes]) -> None:
        if key in self._entries:
            self._size -= self._measure(key)
            del self._entries[key]

    def _measure(self, key: tuple[str, bytes]) -> int:
        return len(key[0]) + len(key[1]) + sum(map(len, self._entries[key]))


class _NoRedirects(HTTPRedirectHandler):
    def redirect_request(self, *_: object, **__: object) -> None:
        return None


@contextlib.contextmanager
def _open(
    token: str | None, method: str, url: str, body: dict[str, Any] | None, more: Mapping[str, str]
) -> Iterator[Any]:
    headers = {
        **({} if token is None else {"Authorization": f"Bearer {token}"}),
        "Accept": "application/json",
        "Content-Type": "application/json",
        "User-Agent": f"oah/{__version__}",
        **more,
    }
    data = None if body is None else json.dumps(body).encode()
    try:
        tls = _trust_like_git() if url.startswith("https:") else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        opener = build_opener(_NoRedirects, HTTPSHandler(context=tls))
        with opener.open(Request(url, data, headers, method=method), timeout=_TIMEOUT_SECONDS) as got:
            yield got
    except HTTPError:
        raise
    except (OSError, HTTPException) as error:
        if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
            hint = "set SSL_CERT_FILE or GIT_SSL_CAINFO on the workers"
            raise AgentError(f"cannot verify {url}: {error}", code="repository_untrusted", hint=hint) from None
        raise AgentError(f"cannot reach {url}: {error}", code="repository_unreachable") from None
    except ValueError:  # The text of an invalid header would reveal the token.
        raise _not_json(url) from None


def _read_tail(url: str, token: str | None) -> str:
    tail = b""
    with _open(token, "GET", url, None, {}) as got:
        for _ in range(_MAX_LOG_BYTES // _TAIL_BYTES):
            if not (chunk := got.read(_TAIL_BYTES)):
                return tail.decode(errors="replace")
            tail = (tail + chunk)[-_TAIL_BYTES:]
    return ""  # The middle of a log would mislead.


def _not_json(url: str) -> AgentError:
    return AgentError(f"{url} did not return JSON, or the token is malformed", code="pull_request_failed")


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()


def _trust_like_git() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    file, directory = os.environ.get("GIT_SSL_CAINFO") or None, os.environ.get("GIT_SSL_CAPATH") or None
    if file or directory:
        context.load_verify_locations(file, directory)
    return context


def _follow(url: str, location: str) -> str:
    target = urljoin(url, location)
    if urlsplit(target)[:2] != urlsplit(url)[:2]:
        raise AgentError(f"{url} has moved to another host: {target}", code="pull_request_failed")
    return target


def _read_wait(status: int, headers: Message) -> float | None:
    """Return the seconds for which the server asks its client to wait, if it does."""
    if status not in (403, 429, 503):
        return None
    after, exhausted = headers.get("Retry-After", "").strip(), headers.get("x-ratelimit-remaining") == "0"
    if after.isdecimal():
        return max(float(after), 1)
    if not after and not exhausted:
        return None
    with contextlib.suppress(ValueError, TypeError):
        now = parsedate_to_datetime(headers["Date"]).timestamp() if "Date" in headers else time.time()
        until = parsedate_to_datetime(after).timestamp() if after else int(headers.get("x-ratelimit-reset", ""))
        return max(until - now, 0) + 1
    return _DEFAULT_LIMIT_SECONDS


def _rate_limit(url: str, seconds: float) -> RetryLater:
    message = f"{urlsplit(url).netloc} accepts no API request for another {seconds:.0f} s"
    return RetryLater(message, code="repository_unreachable", seconds=seconds, patience=_MAX_LIMIT_SECONDS)


def _describe(error: HTTPError, method: str, url: str, token: str) -> AgentError:
    detail = ""
    if "json" in error.headers.get_content_type():
        with contextlib.suppress(OSError, HTTPException):
            detail = error.read(300).decode(errors="replace")
    message = f"{method} {url} returned {error.code} {detail.replace(token, '***')}".strip()
    transient = error.code >= 500 or error.code == 429
    return ForgeRefusal(
        message, code="repository_unreachable" if transient else "pull_request_failed", status=error.code
    )
