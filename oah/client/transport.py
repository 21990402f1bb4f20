"""Send API requests, retry them where that is safe, and raise typed errors.

Most requests are idempotent, including submits, which carry a key. They are retried after connection errors, timeouts,
502, 503 and 504, using `Retry-After` or exponential backoff with jitter. Other requests are retried only if the server
certainly did not process them.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import httpx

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
    PayloadTooLarge,
    RequestError,
    Unauthorized,
    Unavailable,
)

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
        return kind(message, code=code, hint=hint, retry_after=timedelta(seconds=parse_retry_after(response) or 1))
    request = _ERRORS_BY_STATUS.get(status)
    if request is LimitReached:
        wait = parse_retry_after(response)
        after = None if wait is None else timedelta(seconds=wait)
        return LimitReached(message, code=code, hint=hint, retry_after=after)
    if request is not None:
        return request(message, code=code, hint=hint)
    if 400 <= status < 500 or status == 501:
        return RequestError(message, code=code, hint=hint)
    if code == "agent_error":
        return AgentError(message, code=code, hint=hint)
    return Broken(message, code=code or "server_error", hint=hint or "the server's log says more")


def _was_not_processed(response: httpx.Response, failure: OahError) -> bool:
    """Return whether the API itself rejected the request with 503 before changing anything."""
    return response.status_code == 503 and "code" in _parse_problem(response) and not isinstance(failure, InDoubt)


def _parse_problem(response: httpx.Response) -> Json:
    try:
        document = response.json()
    except ValueError:
        return {"detail": f"HTTP {response.status_code}: {response.text[:200].strip()}"}
    return document if isinstance(document, dict) else {}


def parse_retry_after(response: httpx.Response) -> float | None:
    """Return `Retry-After` in seconds, or None if it is missing or is a date."""
    try:
        return max(0.0, float(response.headers["retry-after"]))
    except (KeyError, ValueError):
        return None


class Transport:
    """A connection pool for one API. `timeout` is in seconds and `retries` is the maximum per request."""

    def __init__(
        self,
        url: str,
        key: str | None,
        *,
        timeout: float,
        retries: int,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        headers = {"accept": "application/json", "user-agent": "oah-client"}
        if key:
            headers["authorization"] = f"Bearer {key}"
        self._retries = retries
        self._timeout = timeout
        self._http = httpx.Client(
            base_url=url.rstrip("/"),
            headers=headers,
            timeout=timeout,
            transport=transport,
            follow_redirects=False,
            verify=not url.startswith("http:"),  # Skip the slow loading of CA certificates for plain HTTP.
        )
        self.url = url.rstrip("/")
        self.key = key

    def close(self) -> None:
        """Close the connections."""
        self._http.close()

    def call(
        self,
        method: str,
        path: str,
        *,
        body: Any = None,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        once: bool = False,
        patience: float = 0.0,
    ) -> httpx.Response:
        """Send a request and return the successful response, or raise an `OahError`.

        Set `once` if the request is not idempotent. `patience` adds seconds to the timeout, for long polls.
        """
        query = {name: value for name, value in (params or {}).items() if value is not None}
        tries = 0
        while True:
            tries += 1
            failure: OahError
            wait: float | None = None
            try:
                response = self._http.request(
                    method, path, json=body, params=query, headers=headers, timeout=self._timeout + patience
                )
            except (httpx.TransportError, httpx.InvalidURL) as error:
                failure = self.connection_error(error)
                if once and not isinstance(error, NEVER_SENT):
                    raise failure from error
            else:
                if response.is_success:
                    return response
                failure = error_from_response(response)
                if response.status_code not in RETRYABLE_STATUSES or (
                    once and not _was_not_processed(response, failure)
                ):
                    raise failure
                wait = parse_retry_after(response)
            if tries > self._retries:
                raise failure
            time.sleep(compute_retry_delay(tries, asked=wait))

    def json(self, method: str, path: str, **more: Any) -> Any:
        """Send a request and return its parsed JSON body, or None if the body is empty."""
        response = self.call(method, path, **more)
        return response.json() if response.content else None

    @contextmanager
    def stream_lines(
        self, path: str, *, params: Mapping[str, Any], last_event_id: int | str | None, read_timeout: float
    ) -> Iterator[Iterator[str] | None]:
        """Open an SSE stream and yield an iterator of its lines, or None for 204.

        Failures raise an `OahError` and are not retried, because only the caller knows where to resume.
        """
        headers = {"accept": "text/event-stream", "cache-control": "no-store"}
        if last_event_id is not None:
            headers["last-event-id"] = str(last_event_id)
        timeout = httpx.Timeout(self._timeout, read=read_timeout)
        try:
            with self._http.stream("GET", path, params=params, headers=headers, timeout=timeout) as response:
                if not response.is_success:
                    response.read()
                    raise error_from_response(response)
                yield None if response.status_code == NO_CONTENT else response.iter_lines()
        except httpx.TransportError as error:
            raise self.connection_error(error) from error

    def connection_error(self, error: Exception) -> Unavailable:
        """Convert a connection failure to `Unavailable`."""
        return Unavailable(
            f"no answer from {self.url}: {str(error) or type(error).__name__}",
            code="api_unreachable",
            hint="is the API running? `oah up` starts everything on this machine",
        )


def compute_retry_delay(tries: int, *, asked: float | None = None) -> float:
    """Return a jittered retry delay in seconds, from the server's `Retry-After` or exponential backoff."""
    if asked is not None:
        return min(asked, MAX_RETRY_AFTER_SECONDS) * random.uniform(1.0, 1.25)
    return float(min(MAX_BACKOFF_SECONDS, INITIAL_BACKOFF_SECONDS * 2 ** (tries - 1)) * random.uniform(0.5, 1.0))
