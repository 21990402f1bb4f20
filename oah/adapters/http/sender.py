"""Send HTTP requests with httpcore, using one connection per request.

Redirects are not followed, proxy environment variables are ignored, and only an excerpt of the response is read.
"""

import ssl
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import cast

import httpcore

from oah.adapters.http.deadline import Deadline
from oah.adapters.http.network import EgressCheckedBackend, EgressDenied, HostNotResolved
from oah.core.parsing.retry_after import parse_retry_after
from oah.core.policy.isolation import egress
from oah.errors import InvalidRequest
from oah.ports.http import HttpFailure, HttpFault, HttpRequest, HttpResponse
from oah.tls import create_client_context

MAX_RETRY_AFTER = timedelta(days=1)
MAX_ERROR_LENGTH = 500
"""Maximum length of a failure message."""

_FAULTS: tuple[tuple[type[Exception], HttpFault], ...] = (
    (EgressDenied, HttpFault.REFUSED),
    (HostNotResolved, HttpFault.NAME),
    (httpcore.TimeoutException, HttpFault.TIMEOUT),
    (httpcore.ConnectError, HttpFault.CONNECT),
    (httpcore.NetworkError, HttpFault.PROTOCOL),
    (httpcore.ProtocolError, HttpFault.PROTOCOL),
    (httpcore.UnsupportedProtocol, HttpFault.INVALID),
    (InvalidRequest, HttpFault.INVALID),
    (OSError, HttpFault.CONNECT),
    (ValueError, HttpFault.INVALID),
)


class HttpCoreSender:
    """Sends HTTP requests with httpcore. Implements `HttpSender`.

    `tls` overrides the default trusted certificate authorities.
    """

    def __init__(self, rules: egress.EgressRules, *, tls: ssl.SSLContext | None = None) -> None:
        self._rules = rules
        self._tls = tls
        self._lock = threading.Lock()

    def send(self, call: HttpRequest) -> HttpResponse | HttpFailure:
        """Send one request. Connections are not reused, so the address is checked for every request."""
        started = time.monotonic()
        try:
            status, text, retry_after = self._request(call)
        except tuple(kind for kind, _ in _FAULTS) as error:
            fault = next(fault for kind, fault in _FAULTS if isinstance(error, kind))
            message = str(error) or type(error).__name__
            return HttpFailure(fault, message[:MAX_ERROR_LENGTH], timedelta(seconds=time.monotonic() - started))
        return HttpResponse(status, text, timedelta(seconds=time.monotonic() - started), retry_after)

    def send_all(self, calls: Sequence[HttpRequest]) -> list[HttpResponse | HttpFailure]:
        """Send the requests concurrently, one thread each. The caller must limit the batch size."""
        if len(calls) < 2:
            return [self.send(call) for call in calls]
        with ThreadPoolExecutor(len(calls), thread_name_prefix="send") as threads:
            return list(threads.map(self.send, calls))

    def _request(self, call: HttpRequest) -> tuple[int, str, timedelta | None]:
        target = egress.parse_target_url(call.url)
        deadline = Deadline(call.timeout.total_seconds(), time.monotonic)
        backend = cast(httpcore.NetworkBackend, EgressCheckedBackend(self._rules, deadline))
        default_headers = {"host": target.authority, "connection": "close", "accept-encoding": "identity"}
        headers = [(name.encode(), value.encode()) for name, value in (default_headers | dict(call.headers)).items()]
        tls = self._ssl_context() if target.scheme == "https" else None
        with deadline.start(), httpcore.ConnectionPool(ssl_context=tls, network_backend=backend) as pool:
            url = httpcore.URL(scheme=target.scheme, host=target.host, port=target.port, target=target.path)
            with pool.stream(call.method, url, headers=headers, content=call.body) as response:
                return response.status, _read_excerpt(response, call.excerpt), _retry_after(response)

    def _ssl_context(self) -> ssl.SSLContext:
        with self._lock:
            if self._tls is None:
                self._tls = create_client_context()
            return self._tls


def _read_excerpt(response: httpcore.Response, size: int) -> str:
    """Read up to `size` bytes of the body. Read errors are ignored, because the status code is still valid."""
    parts: list[bytes] = []
    read = 0
    try:
        for part in response.iter_stream():
            parts.append(part)
            read += len(part)
            if read >= size:
                break
    except httpcore.NetworkError, httpcore.ProtocolError, httpcore.TimeoutException:
        pass
    return b"".join(parts)[:size].decode("utf-8", "replace").replace("\0", "\ufffd")


def _retry_after(response: httpcore.Response) -> timedelta | None:
    values = (value.decode("latin-1") for name, value in response.headers if name.lower() == b"retry-after")
    wait = parse_retry_after(next(values, None), now=datetime.now(UTC))
    return None if wait is None else min(wait, MAX_RETRY_AFTER)
