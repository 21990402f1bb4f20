"""Apply a request deadline to the Kubernetes client, so that a slow API server cannot cost the leader its lease.

One deadline covers DNS, connecting, TLS and the whole response.
"""

import ssl
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import cast
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

import httpcore2
import httpx2

from oah.adapters.http.deadline import Deadline, DeadlineBackend
from oah.tls import create_proxy_context

_KEEPALIVE_SECONDS = 5.0


def _convert_proxy(proxy: httpx2.Proxy) -> httpcore2.Proxy:
    url = str(proxy.url)
    return httpcore2.Proxy(url, auth=proxy.raw_auth, ssl_context=create_proxy_context(url))


class DeadlineTransport(httpx2.BaseTransport):
    """Transport that reads each response completely within the deadline, and so cannot serve a watch."""

    def __init__(self, deadline: Deadline, *, tls: ssl.SSLContext, proxy: httpx2.Proxy | None) -> None:
        self._pool = httpcore2.ConnectionPool(
            ssl_context=tls,
            proxy=None if proxy is None else _convert_proxy(proxy),
            max_connections=None,
            keepalive_expiry=_KEEPALIVE_SECONDS,
            network_backend=cast("httpcore2.NetworkBackend", DeadlineBackend(deadline, httpcore2)),
        )

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        """Send a request. Raises httpx2.TimeoutException or another httpx2.TransportError."""
        try:
            response = self._pool.request(
                request.method, str(request.url), headers=request.headers.raw, content=request.read()
            )
        except httpcore2.TimeoutException as error:
            raise httpx2.TimeoutException(str(error)) from error
        except (
            httpcore2.NetworkError,
            httpcore2.ProtocolError,
            httpcore2.ProxyError,
            httpcore2.UnsupportedProtocol,
        ) as error:
            raise httpx2.TransportError(str(error) or type(error).__name__) from error
        return httpx2.Response(response.status, headers=response.headers, stream=httpx2.ByteStream(response.content))

    def close(self) -> None:
        """Close the connections."""
        self._pool.close()


def choose_proxy(server: str, proxies: Mapping[str, str]) -> httpx2.Proxy | None:
    """Choose the server's proxy from the result of `getproxies`. As for kubectl, `NO_PROXY` may list networks."""
    url = httpx2.URL(server)
    proxy = proxies.get(url.scheme) or proxies.get("all")
    if not proxy:
        return None
    exceptions = [each.strip() for each in proxies.get("no", "").split(",")]
    if any(_is_excepted(url, each) for each in exceptions):
        return None
    return httpx2.Proxy(proxy if "://" in proxy else f"http://{proxy}")


def _is_excepted(url: httpx2.URL, entry: str) -> bool:
    with suppress(ValueError):
        return ip_address(url.host) in ip_network(entry, strict=False)
    names = {"no": entry.removeprefix(f"{url.scheme}://").removeprefix("*.")}
    return bool(proxy_bypass_environment(url.netloc.decode(), names))
