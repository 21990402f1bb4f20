"""Send API requests, retry them where that is safe, and raise typed errors.

Most requests are idempotent, including submits, which carry a key. They are retried after connection errors, timeouts,
502, 503 and 504, using `Retry-After` or exponential backoff with jitter. Other requests are retried only if the server
certainly did not process them. While a caller waits for a run, `oah.client.patience` replaces the number of retries.

Of the 429 responses, only `too_many_held_requests` is retried. The others report a quota, which the caller must handle.
"""

import copy
import inspect
import os
import random
import time
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from ssl import PROTOCOL_TLS_CLIENT, SSLContext
from typing import Any, Protocol, Self
from uuid import UUID

import httpx
lazy from websockets.sync.client import connect  # Slow to import, and most commands never attach.

from oah import __version__
from oah.client.connections import Connect, Pools, ProcessPools, SharedTransport, list_proxies_with_tls
from oah.client.encoding import encode_body, encode_query
from oah.client.endpoint import is_loopback, resolve_endpoint
from oah.client.patience import Outage, get_budget
from oah.client.sent_requests import get_sent_requests
from oah.client.server_release import require_supported
from oah.core.model.access.actor import FOR_HEADER
from oah.core.parsing.masking import mask_text, mask_url
from oah.core.parsing.retry_after import parse_retry_after
from oah.errors import (
    AgentError,
    Backpressure,
    Broken,
    Conflict,
    Forbidden,
    InDoubt,
    InvalidRequest,
    LimitReached,
    NotFound,
    OahError,
    OverAllowance,
    PayloadTooLarge,
    RequestError,
    Unauthorized,
    Unavailable,
)
from oah.tls import create_client_context

Json = dict[str, Any]

NO_CONTENT = 204
NEVER_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
RETRYABLE_STATUSES = frozenset({502, 503, 504})
INITIAL_BACKOFF_SECONDS = 0.1
MAX_BACKOFF_SECONDS = 5.0
MAX_RETRY_AFTER_SECONDS = 30.0

_ERRORS_BY_STATUS: Mapping[int, type[RequestError]] = {
    400: InvalidRequest,
    401: Unauthorized,
    403: Forbidden,
    404: NotFound,
    405: InvalidRequest,
    409: Conflict,
    413: PayloadTooLarge,
    422: InvalidRequest,
    429: LimitReached,
}
_UNAVAILABLE: Mapping[str, type[Unavailable]] = {"in_doubt": InDoubt, "backpressure": Backpressure}


def error_from_response(response: httpx.Response) -> OahError:
    """Convert a problem response, or a proxy's error page, to a typed error."""
    problem = _parse_problem(response)
    code = problem.get("code")
    message = str(problem.get("detail") or problem.get("title") or f"HTTP {response.status_code}")
    hint = problem.get("hint")
    status = response.status_code
    if status in RETRYABLE_STATUSES:
        kind = _UNAVAILABLE.get(str(code), Unavailable)
        return kind(message, code=code, hint=hint, retry_after=timedelta(seconds=_read_wait(response) or 1))
    request = _ERRORS_BY_STATUS.get(status)
    if request is LimitReached:
        wait = _read_wait(response)
        after = None if wait is None else timedelta(seconds=wait)
        return LimitReached(message, code=code, hint=hint, retry_after=after)
    if request is not None:
        return request(message, code=code, hint=hint)
    if 400 <= status < 500 or status == 501:
        return RequestError(message, code=code, hint=hint)
    if code == "agent_error":
        return AgentError(message, code=code, hint=hint)
    return Broken(message, code=code or "server_error", hint=hint or "see the API log for details")


def _is_retryable(response: httpx.Response) -> bool:
    if response.status_code == 429:
        return _parse_problem(response).get("code") == OverAllowance.code
    return response.status_code in RETRYABLE_STATUSES


def _was_not_processed(response: httpx.Response, failure: OahError) -> bool:
    """Return whether the API itself rejected a retryable request before changing anything."""
    is_refusal = response.status_code in (429, 503) and "code" in _parse_problem(response)
    return is_refusal and not isinstance(failure, InDoubt)


def _parse_problem(response: httpx.Response) -> Json:
    try:
        document = response.json()
    except ValueError:
        if response.text.lstrip().startswith("<"):
            detail = f"HTTP {response.status_code}: {response.reason_phrase}"
            return {"detail": detail, "hint": "a proxy or another server sent a web page; check the API URL"}
        return {"detail": f"HTTP {response.status_code}: {response.text[:200].strip()}"}
    return document if isinstance(document, dict) else {}


def _read_wait(response: httpx.Response) -> float | None:
    """Return the seconds for which the server asks its client to wait, if it does."""
    wait = parse_retry_after(response.headers.get("retry-after"), now=datetime.now(UTC))
    return None if wait is None else wait.total_seconds()


class ApiWarning(UserWarning):
    """The API accepted a request that is probably a mistake, such as one with a misspelled filter."""


class WebSocket(Protocol):
    """The operations that a terminal needs from its connection."""

    def recv(self, timeout: float | None = None) -> str | bytes: ...
    def send(self, message: str | bytes) -> None: ...


class Transport:
    """The connections to one API. `timeout` is in seconds and `retries` is the maximum per request."""

    def __init__(
        self,
        url: str | None,
        key: str | Path | None,
        *,
        timeout: float,
        retries: int,
        transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self.url, self.key = resolve_endpoint(url, key)
        self._retries = retries
        self._timeout = timeout
        self._custom: Any = transport
        self._is_server_supported = False
        self._headers = {"accept": "application/json", "user-agent": f"oah-client/{__version__}"}
        if self.key:
            self._headers["authorization"] = f"Bearer {self.key}"
        # Plain HTTP skips the slow loading of CA certificates.
        needs_tls = transport is None and not self.url.startswith("http:")
        verify = create_client_context() if needs_tls else SSLContext(PROTOCOL_TLS_CLIENT)
        connect = partial(self._connect, transport, verify, use_proxies=not is_loopback(self.url))
        try:
            connect()  # This reads the proxy variables, and opens no socket.
        except ValueError, httpx.InvalidURL:
            raise InvalidRequest(
                "HTTP_PROXY, HTTPS_PROXY, ALL_PROXY or NO_PROXY is invalid",
                hint="a proxy URL starts with http://, https:// or socks5://",
            ) from None
        self._pools = self._build_pools(connect)

    @staticmethod
    def _connect(custom: Any, verify: SSLContext, *, use_proxies: bool) -> httpx.Client:
        transport = None if custom is None else SharedTransport(custom)
        proxies = list_proxies_with_tls() if use_proxies and custom is None else {}
        mounts = {pattern: httpx.HTTPTransport(verify=verify, proxy=proxy) for pattern, proxy in proxies.items()}
        return httpx.Client(transport=transport, verify=verify, trust_env=use_proxies, mounts=mounts)

    def _build_pools(self, connect: Connect) -> Pools:
        return ProcessPools(connect, self._custom)

    def sleep(self, seconds: float) -> None:
        """Wait. Client methods must use this, so that they do not block an `AsyncClient`'s event loop."""
        time.sleep(seconds)

    def resolve(self, result: object, deadline: float | None) -> object:
        """Return a callback's result. Only an `AsyncClient` can wait for a coroutine."""
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("an async callback needs an AsyncClient")
        return result

    def open_websocket(self, url: str, **options: Any) -> AbstractContextManager[WebSocket]:
        """Connect to a WebSocket."""
        connection: AbstractContextManager[WebSocket] = connect(url, **options)
        return connection

    def with_header(self, name: str, value: str) -> Self:
        """Return a transport that shares these connections, and sends a further header."""
        other = copy.copy(self)
        other._headers = {**self._headers, name: value}
        return other

    @property
    def identity_headers(self) -> dict[str, str]:
        """The headers that say who sends a request."""
        return {name: value for name, value in self._headers.items() if name in ("authorization", FOR_HEADER)}

    def close(self) -> None:
        """Close the connections of this process or event loop."""
        self._pools.current().close()
        if self._custom is not None:
            self._close_custom()

    def _close_custom(self) -> None:
        self._custom.close()

    def call(
        self,
        method: str,
        path: str,
        *,
        body: Any = None,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str | UUID] | None = None,
        once: bool = False,
        patience: float = 0.0,
    ) -> httpx.Response:
        """Send a request and return the successful response, or raise an `OahError`.

        Set `once` if the request is not idempotent. `patience` adds seconds to the timeout, for long polls.
        """
        url = self._build_url(path, params or {})
        content, own_headers = _encode_request(body, headers or {})
        all_headers = {**self._headers, **own_headers}
        sent = get_sent_requests()
        budget = get_budget()
        outage: Outage | None = None
        tries = 0
        while True:
            tries += 1
            timeout = patience + (self._timeout if budget is None else budget.limit_request(self._timeout))
            failure: OahError
            wait: float | None = None
            sent.in_doubt += 1
            try:
                with self._pools.current().borrow() as http:
                    response = http.request(method, url, content=content, headers=all_headers, timeout=timeout)
            except httpx.TransportError as error:
                failure = self.connection_error(error)
                had_no_effect = isinstance(error, NEVER_SENT)
                failure.__cause__ = error
            else:
                # The read stream refers to its response. That cycle would keep both bodies until the next collection.
                response.stream = httpx.ByteStream(response.content)
                if not _is_retryable(response):
                    sent.in_doubt -= 1
                    self._check_release(path, response)
                    return self._require_success(response)
                failure = error_from_response(response)
                had_no_effect = _was_not_processed(response, failure)
                wait = _read_wait(response)
            if had_no_effect:
                sent.in_doubt -= 1
            if (once and not had_no_effect) or (budget is None and tries > self._retries):
                raise failure
            pause = compute_retry_delay(tries, retry_after=wait)
            if budget is not None:
                outage = outage or Outage(budget)
                pause = outage.plan_pause(failure, pause)
            self.sleep(pause)

    def await_allowance[T](self, connect: Callable[[], T]) -> T:
        """Call `connect`, and retry if the API refuses because the workspace has too many open requests."""
        for tries in range(1, self._retries + 1):
            try:
                return connect()
            except LimitReached as failure:
                self.sleep(plan_allowance_pause(failure, tries))
        return connect()

    def _check_release(self, path: str, response: httpx.Response) -> None:
        """Raise Broken if a read or a refusal comes from a server that is too old."""
        is_read = response.is_success and response.request.method == "GET"
        is_refusal = response.is_client_error and "code" in _parse_problem(response)
        if (is_read or is_refusal) and path.startswith("/v1/") and not self._is_server_supported:
            require_supported(response.headers.get("oah-version") or self._ask_for_release())
            self._is_server_supported = True

    def _ask_for_release(self) -> str | None:
        """Return the release of a server before 0.12.0, whose responses do not name it."""
        try:
            return _parse_problem(self.call("GET", "/healthz")).get("version")
        except RequestError, Broken:  # A proxy may pass only the routes below /v1.
            return None

    def _require_success(self, response: httpx.Response) -> httpx.Response:
        if not response.is_success:
            raise self._explain(error_from_response(response))
        _issue_warnings(response)
        return response

    def _explain(self, failure: OahError) -> OahError:
        base, _, last = self.url.partition("#")[0].rstrip("/").rpartition("/")
        if isinstance(failure, RequestError) and last in ("console", "v1", "docs") and not base.endswith("/"):
            failure.hint = failure.hint or f"the API URL should probably be {mask_url(base)}, without /{last}"
        if isinstance(failure, Unauthorized) and failure.hint:
            failure.add_note(f"hint: {failure.hint}")  # A program's first error usually ends in a traceback.
        return failure

    def _build_url(self, path: str, params: Mapping[str, Any]) -> httpx.URL:
        try:
            # Given a relative URL and parameters, httpx would parse the URL three times.
            query = str(httpx.QueryParams(encode_query(params))) if params else ""
            return httpx.URL(f"{self.url}{path}?{query}" if query else self.url + path)
        except (httpx.InvalidURL, UnicodeError) as error:
            raise InvalidRequest(f"an ID or filter cannot be sent in a URL: {error}") from None

    def json(self, method: str, path: str, **more: Any) -> Any:
        """Send a request and return its parsed JSON body, or None if the body is empty."""
        response = self.call(method, path, **more)
        return response.json() if response.content else None

    @contextmanager
    def stream_lines(
        self, path: str, *, params: Mapping[str, Any], last_event_id: int | str | None, read_timeout: float
    ) -> Generator[Iterator[str] | None]:
        """Open an SSE stream and yield an iterator of its lines, or None for 204.

        Failures raise an `OahError` and are not retried, because only the caller knows where to resume.
        """
        headers = {**self._headers, "accept": "text/event-stream", "cache-control": "no-store"}
        if last_event_id is not None:
            headers["last-event-id"] = str(last_event_id)
        timeout = httpx.Timeout(self._timeout, read=read_timeout)
        url = self._build_url(path, params)
        try:
            with (
                self._pools.current().borrow() as http,
                http.stream("GET", url, headers=headers, timeout=timeout) as response,
            ):
                if not response.is_success:
                    response.read()
                    raise error_from_response(response)
                yield None if response.status_code == NO_CONTENT else split_lines(response.iter_bytes())
        except httpx.TransportError as error:
            raise self.connection_error(error) from error

    def connection_error(self, error: Exception) -> Unavailable:
        """Convert a connection failure to `Unavailable`."""
        hint = "is the API running? `oah up` starts everything on this machine"
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            hint = (
                "the server's certificate is not trusted; check the host name, or set SSL_CERT_FILE to your CA's file"
            )
            if (file := os.environ.get("SSL_CERT_FILE")) and not os.path.isfile(file):
                hint = f"SSL_CERT_FILE names {file}, which is not a file"
        failure = Unavailable(
            f"no answer from {mask_url(self.url)}: {mask_text(str(error)) or type(error).__name__}",
            code="api_unreachable",
            hint=hint,
        )
        failure.add_note(f"hint: {hint}")
        return failure


def _encode_request(body: Any, given: Mapping[str, str | UUID]) -> tuple[bytes | None, Mapping[str, str]]:
    """Return a request's content and headers."""
    headers = {name: str(value) for name, value in given.items()}
    for name, value in headers.items():
        if not (value.isascii() and value.isprintable()) or value != value.strip():
            raise InvalidRequest(f"{name} must consist of visible ASCII characters")
    if body is None:
        return None, headers
    if isinstance(body, bytes):
        return body, {**headers, "content-type": "application/octet-stream"}
    return encode_body(body), {**headers, "content-type": "application/json"}


def split_lines(chunks: Iterable[bytes]) -> Iterator[str]:
    """Yield the complete lines of an SSE stream. Unlike in `str.splitlines`, U+2028 and U+0085 do not end a line."""
    partial_line: list[bytes] = []
    for chunk in chunks:
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            yield b"".join([*partial_line, end]).removesuffix(b"\r").decode("utf-8", "replace")
            partial_line.clear()
        partial_line.append(rest)


def _issue_warnings(response: httpx.Response) -> None:
    """Turn the server's warnings into Python warnings that point at the caller's line."""
    for message in response.headers.get_list("oah-warning"):
        frame, level = inspect.currentframe(), 1
        while frame and frame.f_back and frame.f_globals.get("__package__") == __package__:
            frame, level = frame.f_back, level + 1
        warnings.warn(message, ApiWarning, stacklevel=level)


def plan_allowance_pause(failure: LimitReached, tries: int) -> float:
    """Return the seconds to wait after `too_many_held_requests`. Raise any other limit, which waiting does not lift."""
    if failure.code != OverAllowance.code:
        raise failure
    wait = failure.retry_after
    return compute_retry_delay(tries, retry_after=None if wait is None else wait.total_seconds())


def compute_retry_delay(tries: int, *, retry_after: float | None = None) -> float:
    """Return a jittered retry delay in seconds, from the server's `Retry-After` or exponential backoff."""
    if retry_after is not None:
        return min(retry_after, MAX_RETRY_AFTER_SECONDS) * random.uniform(1.0, 1.25)
    return float(min(MAX_BACKOFF_SECONDS, INITIAL_BACKOFF_SECONDS * 2 ** min(tries - 1, 16)) * random.uniform(0.5, 1.0))
