"""Forward one admitted request to its provider, wait out rate limits, and stream the response back."""

import asyncio
import random
import re
import time
import zlib
from collections.abc import AsyncIterator, Callable, Iterable
from concurrent.futures import Executor
from contextlib import aclosing
from dataclasses import dataclass, replace
from datetime import timedelta
from tempfile import SpooledTemporaryFile
from urllib.parse import unquote

import h11
import httpx

from oah.adapters.proxy.connection import CHUNK_BYTES, AgentConnection
from oah.adapters.proxy.event_stream import create_decoder
from oah.adapters.proxy.headers import KeyFilter, build_request_headers, list_encoded_keys, parse_cost, read_wait
from oah.adapters.proxy.metering import UsageReader, find_model, find_service_tier
from oah.adapters.proxy.price_list import PriceList
from oah.adapters.proxy.response_body import ResponseBody
from oah.core.model.providers.provider_error import ProviderError, ProviderFailure
from oah.core.model.providers.usage import Usage
from oah.core.policy.providers.dummy_keys import is_ordinary_text
from oah.core.policy.providers.waits import choose_wait
from oah.ports.proxy import Forward, Postpone, Refuse, Ticket

MAX_REQUEST_BYTES = 64 * 1024 * 1024
_SPOOL_BYTES = 256 * 1024
"""The largest request body to keep in memory. A longer one is kept on disk, as it may have to be sent again."""
_MAX_MESSAGE_LENGTH = 500
_MODEL_IN_PATH = re.compile(rb"/(?:models?|deployments)/([\w.@-]{1,200})[:/%]")
_BEDROCK_PATH = re.compile(rb"/model/([\w.:%/-]{1,300})/(?:invoke|converse)")
_INDEX_TYPE = re.compile(r"[/+](html|json)\b")
_JITTER_SECONDS = 0.25
_REPEAT_PAUSE = timedelta(seconds=1)
_GATEWAY_ERRORS = (502, 503, 504)
_REPEATABLE_TIMEOUTS = {"timeout": httpx.Timeout(60, connect=10).as_dict()}
_TIMEOUTS = {"timeout": httpx.Timeout(900, connect=30).as_dict()}


@dataclass(frozen=True, slots=True)
class Upstream:
    """The dependencies that all proxied requests share.

    A `Ticket` admits one request and records its usage. `threads` runs a ticket's blocking methods. `save_soon`
    schedules a ticket's `save` in the background.
    """

    client: httpx.AsyncClient
    threads: Executor
    save_soon: Callable[[Ticket], None]
    prices: PriceList


class Exchange:
    """One request and its response."""

    def __init__(self, upstream: Upstream, agent: AgentConnection, head: h11.Request, ticket: Ticket) -> None:
        self._upstream = upstream
        self._agent = agent
        self._head = head
        self._ticket = ticket
        self._body = SpooledTemporaryFile(_SPOOL_BYTES)  # noqa: SIM115 - closed by `run`
        self._size = 0
        self._arrived_at = time.monotonic()
        self._refusals = 0
        self._model = ""

    async def run(self) -> None:
        """Serve the request. If the agent leaves, the request to the provider is dropped too."""
        with self._body:
            async for chunk in self._agent.read_body():
                self._size += self._body.write(chunk)
                if self._size > MAX_REQUEST_BYTES:
                    message = f"the request exceeds {MAX_REQUEST_BYTES} bytes"
                    return await self._agent.refuse(Refuse(413, "request_too_large", message))
            tasks = (asyncio.create_task(self._serve()), asyncio.create_task(self._agent.wait_until_closed()))
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
            return done.pop().result()

    async def _serve(self) -> None:
        self._model = self._find_model()
        while True:
            decision = await asyncio.wrap_future(self._upstream.threads.submit(self._ticket.admit, self._model))
            if isinstance(decision, Refuse):
                return await self._agent.refuse(decision)
            if isinstance(decision, Postpone):
                wait: timedelta | None = decision.wait
            else:
                wait = await (self._try_repeatable if decision.idempotency_key else self._try_forward)(decision)
            if wait is None:
                return None
            await asyncio.sleep(wait.total_seconds() + random.uniform(0, _JITTER_SECONDS))

    async def _try_repeatable(self, route: Forward) -> timedelta | None:
        """Send a request with its idempotency key. Return the wait before a repeat, or None once the agent is answered.

        Unlike with `_try_forward`, the agent sees only a whole and final response.
        """
        request = self._build_request(route)
        request.headers["idempotency-key"] = str(route.idempotency_key)
        request.extensions = _REPEATABLE_TIMEOUTS
        try:
            response = await self._upstream.client.send(request)
        except httpx.TransportError as error:
            self._ticket.record_outcome(ProviderFailure(ProviderError.UNAVAILABLE, repr(error)))
            return _REPEAT_PAUSE
        wait = read_wait(response.headers)
        if wait is not None or response.status_code in _GATEWAY_ERRORS:
            return _REPEAT_PAUSE if wait is None else wait
        await self._agent.start_response(response.status_code, KeyFilter(()).filter_headers(response.headers.raw))
        await self._agent.write(response.content)
        await self._agent.end_response()
        return None

    async def _try_forward(self, route: Forward) -> timedelta | None:
        """Send the request once. Return None if the agent has its response, or the time until the next admission."""
        sent_at = time.monotonic()
        try:
            async with (
                aclosing(await self._upstream.client.send(self._build_request(route), stream=True)) as response,
                aclosing(ResponseBody(response, is_model=self._ticket.is_model)) as body,
            ):
                self._ticket.record_latency(time.monotonic() - sent_at)
                return await self._answer(route, response, body)
        except (httpx.HTTPError, httpx.InvalidURL, zlib.error) as error:
            message = f"cannot reach {route.origin}: {type(error).__name__}: {error}"
            failure = self._sanitize(ProviderFailure(ProviderError.UNAVAILABLE, message), route)
            self._ticket.record_outcome(failure)
            if self._agent.can_respond:
                await self._agent.refuse(Refuse(502, "api_error", failure.message), retry=True)
        return None

    async def _answer(self, route: Forward, response: httpx.Response, body: ResponseBody) -> timedelta | None:
        refusal = await body.peek()
        if refusal is None:
            await self._relay_output(route, response, body)
            return None
        refusal = self._sanitize(refusal, route)
        self._ticket.record_outcome(refusal)
        if await self._throttle_key(response, refusal):
            return timedelta(0)
        # Programs retry a gateway's 429 for minutes. Google's error has details that let them change the model.
        if refusal.kind is ProviderError.QUOTA and self._ticket.is_model and b"RESOURCE_EXHAUSTED" not in body.start:
            await self._agent.refuse(Refuse(429, "insufficient_quota", refusal.message))
        else:
            await self._relay(response, body, self._build_filter(route, response, route.keys.values()))
        return None

    async def _relay_output(self, route: Forward, response: httpx.Response, body: ResponseBody) -> None:
        """Stream a response that began without an error to the agent, and record how it ended.

        If it ends in a rate-limit error, the proxy delays the agent program's own retry.
        """
        keys = self._build_filter(route, response, (key for key in route.keys.values() if not is_ordinary_text(key)))
        try:
            await self._relay(response, body, keys)
        except asyncio.CancelledError, ConnectionError:  # A program may leave as soon as it has the last event.
            await self._record_end(route, response, body)
            raise
        await self._record_end(route, response, body)

    def _build_filter(self, route: Forward, response: httpx.Response, keys: Iterable[str]) -> KeyFilter:
        """Build the filter that masks API keys in a response.

        With Basic authentication, it also rewrites a package registry's links and redirects to lead through the proxy.

        A client sends its password only to the address that it was given. Packages themselves must stay unchanged.
        """
        encoded = list_encoded_keys(self._head.headers, route.keys)
        host = dict(self._head.headers).get(b"host")
        has_links = response.is_redirect or _INDEX_TYPE.search(response.headers.get("content-type", ""))
        links = {f"{route.origin}/".encode(): b"http://%b/" % host} if encoded and host and has_links else {}
        return KeyFilter((*keys, *encoded), links)

    async def _record_end(self, route: Forward, response: httpx.Response, body: ResponseBody) -> None:
        failure = None if body.failure is None else self._sanitize(body.failure, route)
        self._ticket.record_outcome(failure)
        if failure is not None:
            await asyncio.shield(self._throttle_key(response, failure))

    def _find_model(self) -> str:
        if bedrock := _BEDROCK_PATH.search(self._head.target):  # A model in the body would be a tool's argument.
            return unquote(bedrock[1].decode())
        in_path = _MODEL_IN_PATH.search(self._head.target)
        return self._search_request(find_model) or (in_path[1].decode() if in_path else "")

    def _search_request(self, find: Callable[[bytes], str]) -> str:
        """Apply `find` to the start and then the end of the request body, and return its first non-empty result.

        The middle of the body is skipped, because it holds the conversation, which can be long.
        """
        for offset in sorted({0, max(self._size - _SPOOL_BYTES, 0)}):
            self._body.seek(offset)
            if found := find(self._body.read(_SPOOL_BYTES)):
                return found
        return ""

    def _build_request(self, route: Forward) -> httpx.Request:
        headers = build_request_headers(self._head.headers, route.keys)
        if self._size or self._head.method not in (b"GET", b"HEAD"):
            headers.append((b"content-length", b"%d" % self._size))
        return httpx.Request(
            self._head.method.decode(),
            httpx.URL(route.origin).copy_with(raw_path=self._head.target),
            headers=headers,
            content=self._replay_body() if self._size else None,
            extensions=_TIMEOUTS,
        )

    async def _replay_body(self) -> AsyncIterator[bytes]:
        self._body.seek(0)
        while chunk := self._body.read(CHUNK_BYTES):
            yield chunk

    async def _throttle_key(self, response: httpx.Response, failure: ProviderFailure) -> bool:
        """After a provider's rate limit, delay further requests with this key and model.

        Return whether waiting can help.
        """
        if response.status_code not in (httpx.codes.OK, httpx.codes.TOO_MANY_REQUESTS):
            return False
        waited = timedelta(seconds=time.monotonic() - self._arrived_at)
        wait = choose_wait(failure, read_wait(response.headers), refusals=self._refusals, waited=waited)
        if wait is None or response.headers.get("x-should-retry") == "false":
            return False
        self._refusals += 1
        await asyncio.wrap_future(self._upstream.threads.submit(self._ticket.throttle_key, wait, failure.message))
        return True

    async def _relay(self, response: httpx.Response, body: ResponseBody, keys: KeyFilter) -> None:
        """Pass the response on. Usage is reported before the agent gets bytes that could prompt its next request."""
        reader = self._create_reader(response)
        decode = create_decoder(response)
        await self._agent.start_response(response.status_code, keys.filter_headers(response.headers.raw))
        try:
            async for chunk in body:
                if reader is not None and reader.feed(decode(chunk)):
                    self._report(reader.measure(), reader.model)
                if reader is not None and reader.is_uncounted:
                    self._ticket.report_uncounted()
                await self._agent.write(keys.feed(chunk))
        finally:
            if reader is not None:
                reader.finish()  # A gateway states its cost last, so a missing price is certain only now.
                self._report(reader.measure().mark_unpriced(), reader.model)
        await self._agent.write(keys.flush())
        await self._agent.end_response()

    def _create_reader(self, response: httpx.Response) -> UsageReader | None:
        if self._head.method != b"POST" or not response.is_success:  # Reading a stored response again costs nothing.
            return None
        events = "json" not in response.headers.get("content-type", "")
        cost = None if events else parse_cost(response.headers)
        tier = self._search_request(find_service_tier)
        return UsageReader(
            self._upstream.prices, events=events, requested_model=self._model, requested_tier=tier, stated_cost=cost
        )

    def _report(self, usage: Usage, model: str) -> None:
        if usage:
            self._ticket.report(usage, model)
            self._upstream.save_soon(self._ticket)

    def _sanitize(self, failure: ProviderFailure, route: Forward) -> ProviderFailure:
        """Make a provider's message one short, printable line without the key."""
        keys = KeyFilter((*route.keys.values(), *list_encoded_keys(self._head.headers, route.keys)))
        text = keys.mask(failure.message.encode(errors="replace")).decode()
        printable = "".join(each if each.isprintable() else " " for each in text[:_MAX_MESSAGE_LENGTH])
        return replace(failure, message=printable.strip())
