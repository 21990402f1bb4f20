"""Admit and meter the requests that one attempt sends through the worker's proxy.

The proxy's threads and the attempt's slot thread share these objects.

An attempt stores its running total, with one or two writes for each response, so a repeated write counts nothing twice.
"""

import hashlib
import logging
import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta

from oah.core.model.ids import WorkspaceId
from oah.core.model.providers.provider_error import ProviderError, ProviderFailure
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.runs.run import RunError
from oah.core.policy.providers.proxy_routes import is_header_value
from oah.core.policy.providers.usage_limits import find_reached_limit
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.agent import TurnResult, TurnStatus
from oah.ports.clock import Clock
from oah.ports.outcome_spool import OutcomeSpool
from oah.ports.proxy import Forward, Postpone, Refuse
from oah.ports.secrets import Secrets
from oah.ports.store.runs.results import UsageStore
from oah.ports.store.types import RunFence
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_POLL = timedelta(seconds=5)
"""Longest wait before a delayed request is checked again. Its key may have changed, or a limit may be reached."""
_STOP_GRACE_SECONDS = 10
"""Time for the program to end its turn after a refusal, before it is interrupted."""
_SETTLE_SECONDS = 2
"""Longest wait at the end of a turn for model requests that are still open, such as one that generates a title."""
_SHOWN_SECONDS = 0.5
"""The end of a rate limit wait is written to SQL again only if it has moved by at least this many seconds."""
_BYPASSED = "the worker's proxy saw none of the usage that the program reported, so no limit could stop the run"
_UNCOUNTED = "the provider did not state a response's tokens, so the limit cannot be enforced"


@dataclass(slots=True)
class Route:
    """The origin and the real key for one placeholder.

    `key` is the latest known value. If it comes from a bound secret, `secret` is that secret's name.
    """

    origin: str
    key: str = field(repr=False)
    secret: str | None = None
    is_model: bool = False


class ProviderRequests:
    """The requests of one attempt, and those of its warm agent until the next run.

    Args:
        limited: Whether a limit applies. Requests then wait while the database is unavailable.
        has_model: Whether the program's model requests pass the proxy.
        unreported_cost: The `unreported_cost` that the warm agent's previous attempt left.
    """

    def __init__(
        self,
        store: UsageStore,
        spool: OutcomeSpool,
        secrets: Secrets,
        clock: Clock,
        fence: RunFence,
        workspace_id: WorkspaceId,
        *,
        limited: bool,
        has_model: bool,
        unreported_cost: float,
        telemetry: Telemetry,
    ) -> None:
        self.fence = fence
        self.has_model = has_model
        self._store, self._secrets, self._clock = store, secrets, clock
        self._spool = spool
        self._spooled: dict[str, Usage] = {}
        self._telemetry = telemetry
        self._workspace_id = workspace_id
        self._limited, self._limits_cost = limited, False
        self._unreported_cost = unreported_cost
        self._changed = threading.Condition()
        self._open: dict[Request, tuple[str, Usage]] = {}
        self._closed: dict[str, Usage] = {}
        self._saved: dict[str, Usage] = {}
        """The usage that has already been stored, by model."""
        self._counted = UNKNOWN_USAGE
        self._unpriced: str | None = None
        self._has_uncounted = False
        self._stop: tuple[RunError, float] | None = None
        self._held_until = self._shown_until = 0.0
        self._waits: dict[Request, tuple[float, str]] = {}
        """The end and the explanation of each open request's wait."""
        self._failure: tuple[str, ProviderFailure] | None = None
        """The model and the error of this turn's latest failed request, unless that model has answered since."""

    # --- for the slot thread ---

    @property
    def total(self) -> Usage:
        """The usage of all responses so far."""
        return sum(self._sum_by_model().values(), UNKNOWN_USAGE)

    @property
    def unreported_cost(self) -> float:
        """The cost that the proxy has metered but the program has not reported yet.

        A program may report a cost with a later turn, such as that of generating a title. It must not be charged twice.
        """
        return self._unreported_cost + (self.total.since(self._counted).cost_usd or 0)

    @property
    def is_stopped(self) -> bool:
        """Whether a limit or a missing key has stopped the attempt. All its further requests are refused."""
        return self._stop is not None

    def must_interrupt(self) -> bool:
        """Return whether the program has ignored a refusal for too long."""
        return self._stop is not None and self._clock.monotonic() - self._stop[1] >= _STOP_GRACE_SECONDS

    def is_held(self) -> bool:
        """Return whether a request is waiting for a provider's rate limit."""
        return bool(self._open) and self._clock.monotonic() < self._held_until

    def complete_turn(self, result: TurnResult, *, cancelled: bool) -> TurnResult:
        """Give a finished turn the metered usage, and the error of a limit that stopped it."""
        if result.status is TurnStatus.WAITING:
            return result
        with self._changed:
            self._changed.wait_for(lambda: not any(each.is_model for each in self._open), _SETTLE_SECONDS)
            total = self.total
        metered, self._counted = total.since(self._counted), total
        warnings = (*result.warnings, *self._list_gaps(metered, result.usage))
        result = replace(result, usage=self._combine(metered, result.usage.sanitized()), warnings=warnings)
        result = self._explain_quota(result)
        if self._stop is None or cancelled or result.error_code == "host_lost":
            return result
        error = self._stop[0]
        return replace(result, status=TurnStatus.FAILED, error_code=error.code, error_message=error.message)

    def _explain_quota(self, result: TurnResult) -> TurnResult:
        """Give a turn that an exhausted quota ended the provider's message, which programs replace with their own."""
        _, failure = self._failure or ("", None)
        self._failure = None
        if failure is None or failure.kind is not ProviderError.QUOTA or result.error_code not in set(ProviderError):
            return result
        return replace(result, error_code=failure.kind.value, error_message=failure.message)

    def _combine(self, metered: Usage, reported: Usage) -> Usage:
        """Combine the usage that the proxy metered with the usage that the program reported.

        Token counts come from the proxy. If the program may know more, its cost is added as far as it exceeds the
        metered cost, including metered cost from earlier turns that it had not reported.
        """
        if not (self.has_model and metered):
            return reported + metered
        excess = (reported.cost_usd or 0) - (metered.cost_usd or 0) - self._unreported_cost
        self._unreported_cost = max(-excess, 0)
        return metered + Usage(cost_usd=excess) if excess > 0 and self._may_know_more(metered, reported) else metered

    def _may_know_more(self, metered: Usage, reported: Usage) -> bool:
        """Return whether the program may have sent requests past the proxy, or may know a price that the list lacks."""
        if reported.total_tokens is None or reported.total_tokens > (metered.total_tokens or 0):
            return True
        return bool(metered.unpriced_tokens)

    def _list_gaps(self, metered: Usage, reported: Usage) -> list[str]:
        """Describe the usage that a limit could not see."""
        if self._limited and self._has_uncounted and self._stop is None:
            return [_UNCOUNTED]
        if self._limited and self.has_model and reported.total_tokens and not metered:
            return [_BYPASSED]
        if self._limits_cost and self._unpriced is not None and self._stop is None:
            return [f"the model '{self._unpriced}' has no known price, so the cost limit could not stop the run"]
        return []

    # --- for requests ---

    def open(self, routes: Mapping[str, Route]) -> Request:
        """Begin metering a request. `routes` maps each placeholder in it to a route, and all routes have one origin."""
        request = Request(self, routes)
        with self._changed:
            self._open[request] = ("", UNKNOWN_USAGE)
        return request

    def report(self, request: Request, usage: Usage, model: str) -> None:
        """Replace the usage recorded for an open request.

        The usage stays attributed to the first model that was reported, because part of it may already be stored under
        that model.
        """
        with self._changed:
            first_model, earlier = self._open[request]
            self._open[request] = (first_model if earlier else model, usage)
            if usage.unpriced_tokens:
                self._unpriced = model

    def report_uncounted(self, request: Request) -> None:
        """Record that a response has stated no usage. A limited run stops at its next request."""
        self._has_uncounted |= request.is_model

    def record_latency(self, request: Request, seconds: float) -> None:
        """Measure the time until a model's response began."""
        if request.is_model:
            self._telemetry.observe("oah_provider_latency_seconds", seconds, origin=request.origin)

    def record_outcome(self, request: Request, failure: ProviderFailure | None) -> None:
        """Count a model's response, and log a failure unless it repeats the previous one."""
        if not request.is_model:
            return
        outcome = "ok" if failure is None else failure.kind.value
        self._telemetry.count("oah_provider_responses_total", origin=request.origin, outcome=outcome)
        model, previous = self._failure or (None, None)
        if failure is not None:
            if previous is None or previous.kind is not failure.kind:
                log.warning("run %s: %s from %s: %s", self.fence.run_id, outcome, request.origin, failure.message)
            self._failure = (request.model, failure)
        elif model == request.model:
            self._failure = None

    def close(self, request: Request) -> None:
        """Add a finished provider request's usage to its model's total, and wake the threads that wait for it."""
        with self._changed:
            model, usage = self._open.pop(request, ("", UNKNOWN_USAGE))
            self._closed[model] = self._closed.get(model, UNKNOWN_USAGE) + usage
            self._waits.pop(request, None)
            self._changed.notify_all()

    def save(self) -> None:
        """Store the usage so far. Repeating this counts nothing twice. Raises OahError.

        During a database outage, the worker's disk keeps the usage for the worker's next start.
        """
        current = self._sum_by_model()
        try:
            _record_usage(self._store, self.fence, current, self._saved)
        except Unavailable:
            self._replace_spooled(current)
            raise
        self._saved = current
        self._replace_spooled({})

    def _replace_spooled(self, by_model: dict[str, Usage]) -> None:
        if by_model != self._spooled:
            with suppress(Unavailable):  # The next save tries again.
                self._spool.save_usage(self.fence, by_model)
                self._spooled = by_model

    def _sum_by_model(self) -> dict[str, Usage]:
        with self._changed:
            totals = dict(self._closed)
            for model, usage in self._open.values():
                totals[model] = totals.get(model, UNKNOWN_USAGE) + usage
        return dict(sorted(totals.items()))

    def admit(self, request: Request, *, own_wait: timedelta) -> Forward | Postpone | Refuse:
        """Decide whether to forward, delay or refuse a request.

        This checks the usage limits, reads the current keys and looks in SQL for a rate limit on them. `own_wait` is
        the rest of a rate limit that this request has hit itself, which applies even while SQL is unavailable.
        """
        wait = own_wait
        try:
            if error := self._find_reached_limit():
                self._stop = self._stop or (error, self._clock.monotonic())
                # Both the status and the code are needed to make every program give up at once.
                return Refuse(429, "insufficient_quota", error.message)
            for route in request.routes.values():
                self._refresh_key(route)
            wait = max(wait, self._store.find_key_throttle(request.digest))
            self._show_wait(request, wait)
        except Unavailable:
            if self._limited:
                return Postpone(timedelta(seconds=1))
        except OahError as error:
            self._stop = self._stop or (RunError(error.code, error.message), self._clock.monotonic())
            return Refuse(401, "authentication_error", error.message)
        if wait > timedelta(0):
            self._held_until = self._clock.monotonic() + (min(wait, _POLL) + _POLL).total_seconds()
            return Postpone(min(wait, _POLL))
        return Forward(request.origin, {name: route.key for name, route in request.routes.items()})

    def throttle_key(self, request: Request, wait: timedelta) -> float:
        """Share a provider's rate limit with all workers, and return its end on the monotonic clock."""
        until = self._clock.monotonic() + wait.total_seconds()
        with suppress(Unavailable):
            self._store.throttle_key(request.digest, wait)
        return until

    def time_until(self, monotonic: float) -> timedelta:
        """Return the time until a reading of the monotonic clock."""
        return timedelta(seconds=monotonic - self._clock.monotonic())

    def _show_wait(self, request: Request, wait: timedelta) -> None:
        """Store in SQL how long the attempt waits for a provider's rate limit, so that the run's wait reason shows it.

        The longest wait among the open requests counts. Nothing is written if its end has barely changed.
        """
        now = self._clock.monotonic()
        with self._changed:
            if request in self._open:
                self._waits[request] = (now + wait.total_seconds(), request.refusal)
            until, message = max([(now, ""), *self._waits.values()])
        if abs(until - max(self._shown_until, now)) >= _SHOWN_SECONDS:
            self._store.mark_throttled(self.fence, timedelta(seconds=until - now), message)
            self._shown_until = until

    def _find_reached_limit(self) -> RunError | None:
        if self._stop is not None:
            return self._stop[0]
        if self._limited:
            self.save()
        limits = self._store.list_limits(self.fence.run_id, self._workspace_id)
        self._limited, self._limits_cost = bool(limits), any(limit.max_cost_usd for limit in limits)
        if limits and self._has_uncounted:
            return RunError("limit_unenforceable", _UNCOUNTED)
        return find_reached_limit(limits, self.fence.run_id, unpriced=self._unpriced)

    def _refresh_key(self, route: Route) -> None:
        if route.secret is not None:
            current = self._secrets.resolve_secret(route.secret, self._workspace_id)
            if current is None or current.origin != route.origin:
                message = f"the secret {route.secret} was deleted or is no longer bound to {route.origin}"
                raise AgentError(message, code="secret_missing")
            route.key = current.value.strip()
        if not is_header_value(route.key):
            raise AgentError("the provider's key is not one line of ASCII text", code="provider_authentication")


class Request:
    """One request that passes through the worker's proxy. Implements `Ticket`."""

    def __init__(self, requests: ProviderRequests, routes: Mapping[str, Route]) -> None:
        self.session_id: str = requests.fence.session_id
        self.is_model = any(route.is_model for route in routes.values())
        self.routes = routes
        self.origin = next(iter(routes.values())).origin
        self.model = ""
        self.refusal = ""
        """The provider's explanation of the latest rate limit that this request has hit."""
        self._requests = requests
        self._held: tuple[str, float] | None = None
        """The digest of a key that the provider refused, and the end of that wait, in case SQL is unavailable."""

    @property
    def digest(self) -> str:
        """Identifies the model and the keys at their origin, whichever secret or workspace they come from."""
        parts = sorted({f"{route.origin} {route.key}" for route in self.routes.values()})
        return hashlib.sha256("\n".join(filter(None, (*parts, self.model))).encode(errors="replace")).hexdigest()[:16]

    def admit(self, model: str) -> Forward | Postpone | Refuse:
        self.model = model
        digest, until = self._held or ("", 0.0)
        wait = self._requests.time_until(until) if digest == self.digest else timedelta(0)
        return self._requests.admit(self, own_wait=wait)

    def throttle_key(self, wait: timedelta, message: str) -> None:
        self.refusal = message
        self._held = self.digest, self._requests.throttle_key(self, wait)

    def record_latency(self, seconds: float) -> None:
        self._requests.record_latency(self, seconds)

    def record_outcome(self, failure: ProviderFailure | None) -> None:
        self._requests.record_outcome(self, failure)

    def report(self, usage: Usage, model: str) -> None:
        self._requests.report(self, usage, model)

    def report_uncounted(self) -> None:
        self._requests.report_uncounted(self)

    def save(self) -> bool:
        try:
            self._requests.save()
        except Unavailable:
            return False
        except Exception:  # One attempt's failure must not end the recording of all others.
            log.exception("run %s: cannot record its usage", self._requests.fence.run_id)
        return True

    def close(self) -> None:
        self._requests.close(self)


def deliver_spooled_usage(spool: OutcomeSpool, store: UsageStore) -> None:
    """Store the usage that an earlier process of this worker could not. Raises `Unavailable`."""
    for fence, by_model in spool.read_usage().items():
        _record_usage(store, fence, by_model, {})
        spool.save_usage(fence, {})


def _record_usage(store: UsageStore, fence: RunFence, current: Mapping[str, Usage], saved: Mapping[str, Usage]) -> None:
    """Raise an attempt's stored total from `saved` to `current`, one model at a time."""
    for model, usage in current.items():
        if usage != saved.get(model, UNKNOWN_USAGE):
            saved = {**saved, model: usage}
            store.record_usage(fence, sum(saved.values(), UNKNOWN_USAGE), model)
