"""Send requests to a forge's API.

Requests use the worker's proxy and certificate settings, as git does. Redirects are followed only within the origin, so
the token reaches no other host. After a rate limit, a token is not used until the time that the server has named.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import ssl
import time
from collections.abc import Callable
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


class ForgeClient:
    """A thread-safe JSON client. `monotonic` is the clock for rate limits."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._limited_until: dict[tuple[str, bytes], float] = {}

    def call(self, token: str, method: str, url: str, body: dict[str, Any] | None = None) -> Any:
        """Return the response's document. Raises AgentError, or RetryLater during a rate limit."""
        key = (urlsplit(url).netloc, hashlib.sha256(token.encode()).digest())
        if (left := self._limited_until.get(key, 0) - self._monotonic()) > 0:
            raise _rate_limit(url, left)
        for _ in range(_MAX_REDIRECTS):
            try:
                return _send(token, method, url, body)
            except HTTPError as error:
                with error:
                    if (wait := _read_wait(error.code, error.headers)) is not None:
                        self._limited_until[key] = self._monotonic() + wait
                        raise _rate_limit(url, wait) from None
                    if error.code not in (301, 302, 307, 308):
                        raise _describe(error, method, url, token) from None
                    url = _follow(url, error.headers.get("Location", ""))
        raise AgentError(f"{url} redirects too often", code="pull_request_failed")


class _NoRedirects(HTTPRedirectHandler):
    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def _send(token: str, method: str, url: str, body: dict[str, Any] | None) -> Any:
    headers = {
        "Authorization": f"Bearer {token}",
        "Accept": "application/json",
        "Content-Type": "application/json",
        "User-Agent": f"oah/{__version__}",
    }
    data = None if body is None else json.dumps(body).encode()
    try:
        tls = _trust_like_git() if url.startswith("https:") else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        opener = build_opener(_NoRedirects, HTTPSHandler(context=tls))
        with opener.open(Request(url, data, headers, method=method), timeout=_TIMEOUT_SECONDS) as got:
            return json.loads(got.read(_MAX_RESPONSE_BYTES))
    except HTTPError:
        raise
    except (OSError, HTTPException) as error:
        if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
            hint = "set SSL_CERT_FILE or GIT_SSL_CAINFO on the workers"
            raise AgentError(f"cannot verify {url}: {error}", code="repository_untrusted", hint=hint) from None
        raise AgentError(f"cannot reach {url}: {error}", code="repository_unreachable") from None
    except ValueError:  # The text of an invalid header would reveal the token.
        raise AgentError(f"{url} did not return JSON, or the token is malformed", code="pull_request_failed") from None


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
    detail = error.read(300).decode(errors="replace") if "json" in error.headers.get_content_type() else ""
    message = f"{method} {url} returned {error.code} {detail.replace(token, '***')}".strip()
    transient = error.code >= 500 or error.code == 429
    return AgentError(message, code="repository_unreachable" if transient else "pull_request_failed")
