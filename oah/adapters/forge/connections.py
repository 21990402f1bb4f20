"""Keep connections to forges open, with the proxy and certificate settings that git uses."""

import contextlib
import json
import os
import ssl
import threading
import weakref
from collections.abc import Generator, Mapping
from http.cookiejar import CookieJar, DefaultCookiePolicy
from typing import Any
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import httpx

from oah import __version__
from oah.errors import AgentError
from oah.tls import create_client_context, create_proxy_context

_TIMEOUT_SECONDS = 30
_HEADERS = {"Accept": "application/json", "Content-Type": "application/json", "User-Agent": f"oah/{__version__}"}


class Connections:
    """A thread-safe pool. It follows no redirect, and keeps no cookies because all tokens share it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._clients: dict[tuple[str, str], httpx.Client] = {}

    @contextlib.contextmanager
    def open(
        self,
        token: str | None,
        method: str,
        url: str,
        body: dict[str, Any] | None = None,
        headers: Mapping[str, str] = {},
    ) -> Generator[httpx.Response]:
        """Send a request, and yield its response before the body is read. Raises AgentError."""
        authorization = {} if token is None else {"Authorization": f"Bearer {token}"}
        content = None if body is None else json.dumps(body).encode()
        try:
            with self._find(url).stream(method, url, content=content, headers={**authorization, **headers}) as response:
                yield response
        except httpx.LocalProtocolError, httpx.InvalidURL, ValueError:  # The error's text could reveal the token.
            message = f"cannot request {url}: the URL, the proxy's URL or the token is malformed"
            raise AgentError(message, code="pull_request_failed") from None
        except (httpx.HTTPError, OSError) as error:
            if "CERTIFICATE_VERIFY_FAILED" not in str(error):
                raise AgentError(f"cannot reach {url}: {error}", code="repository_unreachable") from None
            with self._lock:  # The next request reads the trusted certificates again.
                self._clients.pop(urlsplit(url)[:2], None)
            hint = "set SSL_CERT_FILE or GIT_SSL_CAINFO on the workers"
            raise AgentError(f"cannot verify {url}: {error}", code="repository_untrusted", hint=hint) from None

    def _find(self, url: str) -> httpx.Client:
        origin = urlsplit(url)[:2]
        with self._lock:
            if origin not in self._clients:
                self._clients[origin] = _create_client(*origin)
            return self._clients[origin]


def _create_client(scheme: str, host: str) -> httpx.Client:
    """Create the client for one origin. The proxy is chosen here, because httpx rejects IPv6 ranges in `NO_PROXY`."""
    proxy = None if proxy_bypass(host) else getproxies().get(scheme)
    if proxy and "://" not in proxy:
        proxy = f"http://{proxy}"
    transport = httpx.HTTPTransport(
        verify=_trust_like_git() if scheme == "https" else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
        proxy=httpx.Proxy(proxy, ssl_context=create_proxy_context(proxy)) if proxy else None,
    )
    no_cookies = CookieJar(DefaultCookiePolicy(allowed_domains=()))
    client = httpx.Client(transport=transport, cookies=no_cookies, headers=_HEADERS, timeout=_TIMEOUT_SECONDS)
    weakref.finalize(client, transport.close)
    return client


def _trust_like_git() -> ssl.SSLContext:
    context = create_client_context()
    file = os.environ.get("GIT_SSL_CAINFO") or None
    directory = os.environ.get("GIT_SSL_CAPATH") or None
    if file or directory:
        context.load_verify_locations(file, directory)
    return context
