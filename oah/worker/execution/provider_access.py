"""Replace a session's API keys with placeholders that work only through this worker's proxy.

A session uses the proxy if it has a limit on tokens or cost, or a *bound* secret, which may be sent to only one origin.
The proxy starts with the first such session. A placeholder is valid while the worker holds the session's lease, which
covers a warm agent between its runs.
"""

import threading
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field

from oah.core.model.ids import SessionId
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.record import record
from oah.core.model.sessions.session import Session
from oah.core.parsing.secret_mask import SecretMask
from oah.core.policy.providers.proxy_routes import (
    LIMIT_HOLDER,
    PROXY_HOST_VARIABLE,
    PROXY_URL_VARIABLE,
    RoutePlan,
    describe_provider,
    exempt_loopback,
    explain_unmetered,
    plan_routes,
)
from oah.core.policy.providers.resolution import Provider, resolve_provider
from oah.core.policy.providers.usage_limits import find_reached_limit
from oah.errors import AgentError
from oah.ports.clock import Clock, Ids
from oah.ports.outcome_spool import OutcomeSpool
from oah.ports.proxy import Proxy, Ticket, TicketOffice, format_placeholder
from oah.ports.secrets import ResolvedSecret, Secrets
from oah.ports.store.protocol import RunFence, StartedRun
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.worker.execution.secrets import Variables
from oah.worker.execution.tool_access import ToolAccess
from oah.worker.rules import ProfileRules
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.provider_requests import ProviderRequests, Route


@record
class ProxiedEnvironment:
    """A session's variables, with a placeholder for each key that stays in the proxy. `Access` describes the fields.

    `has_bound_provider` means that the model provider's key is a bound secret, whose origin gets the model requests.
    """

    env: Mapping[str, str] = field(repr=False)
    mask: SecretMask
    proxy_url: str | None = None
    requests: ProviderRequests | None = None
    has_bound_provider: bool = False


@dataclass(frozen=True, slots=True)
class _SessionRoutes:
    """A session's placeholders by variable, the route of each placeholder, and the attempt charged for the usage."""

    placeholders: Mapping[str, str]
    routes: Mapping[str, Route]
    requests: ProviderRequests


class ProviderAccess:
    """Issues placeholders to slot threads. For each request, gives the proxy a `Ticket` that admits and meters it."""

    def __init__(
        self,
        table: LeaseTable,
        *,
        api_url: Callable[[], str | None],
        clock: Clock,
        ids: Ids,
        outcomes: OutcomeSpool,
        profile: Callable[[str], ProfileRules],
        secrets: Secrets,
        start_proxy: Callable[[TicketOffice], Proxy] | None,
        store: Store,
        telemetry: Telemetry,
    ) -> None:
        self._clock = clock
        self._ids = ids
        self._outcomes = outcomes
        self._profile = profile
        self._secrets = secrets
        self._start_proxy = start_proxy
        self._store = store
        self._telemetry = telemetry
        self._table = table
        self.tools = ToolAccess(table, api_url=api_url, ids=ids, profile=profile)
        self._starting = threading.Lock()
        self._proxy: Proxy | None = None
        self._lock = threading.Lock()
        self._by_session: dict[SessionId, _SessionRoutes] = {}
        self._by_placeholder: dict[str, _SessionRoutes] = {}

    def grant(
        self, started: StartedRun, fence: RunFence, variables: Variables, *, had_agent: bool, links_settings: bool
    ) -> ProxiedEnvironment:
        """Return the variables for the attempt's programs, which send their requests through the proxy if necessary.

        Args:
            had_agent: Whether the session has a warm agent or this attempt had an agent. Its placeholders are kept.
            links_settings: Whether the agent's home links to the user's own files, which may name a provider.

        Raises:
            AgentError: If a limit is reached or cannot be enforced, or the session names another origin.
            Unavailable: If the limits cannot be read.
        """
        session = started.session
        bound = variables.bound
        rules = self._profile(session.lane.profile).provider
        needs_limits = rules is not None or (_has_own_limit(started) and session.lane.profile != LIMIT_HOLDER)
        if not (needs_limits or bound):
            return ProxiedEnvironment(variables.env, variables.mask)
        rules = rules or ProviderRules()
        provider = resolve_provider(rules, {**session.env, **variables.env})
        # An agent without a model uses no tokens, so its ancestors' limits and the workspace's budget do not apply.
        limited = needs_limits and self._check_limits(started, provider)
        earlier = self._by_session.get(session.id) if had_agent else None
        env = {**rules.env, **variables.env}
        has_own_settings = links_settings or bool(env.get(rules.settings_variable))
        has_key = any(map(env.get, provider.keys))
        stays = has_key and self._must_stay(started, rules, earlier, has_own_settings=has_own_settings)
        origins = {name: secret.origin for name, secret in bound.items() if secret.origin}
        own_settings = rules.settings_variable if has_own_settings else ""
        plan = plan_routes(provider, origins, metered=limited or stays, own_settings=own_settings)
        if not plan.origins:
            self._replace(session.id, None)
            return ProxiedEnvironment(variables.env, variables.mask)
        url = self.start_proxy().url
        requests = self._open_requests(started, fence, plan, earlier, limited=limited)
        routing = self._build_session_routes(requests, plan, provider, env, bound, earlier)
        self._replace(session.id, routing)
        return ProxiedEnvironment(
            env={
                **variables.env,
                **routing.placeholders,
                PROXY_URL_VARIABLE: url,
                PROXY_HOST_VARIABLE: url.rpartition("/")[2],
                **describe_provider(plan, provider, env),
                **exempt_loopback(env),
            },
            mask=variables.mask.including(routing.routes),
            proxy_url=None if plan.model_path is None else url + plan.model_path,
            requests=requests,
            has_bound_provider=any(name in origins for name in provider.keys),
        )

    def get_rules(self, session: Session) -> ProviderRules:
        """Return the ways in which the session's program can reach a model."""
        return self._profile(session.lane.profile).provider or ProviderRules()

    def stop(self) -> None:
        """Stop the proxy, if it was started."""
        if self._proxy is not None:
            self._proxy.stop()

    def _must_stay(
        self, started: StartedRun, rules: ProviderRules, earlier: _SessionRoutes | None, *, has_own_settings: bool
    ) -> bool:
        """Return whether model requests must pass the proxy even without a limit, because earlier ones did.

        Leaving the proxy would restart a warm agent. Some programs also tie a conversation to its provider
        (`pins_provider`), and see the proxy as a separate provider. If such a session has the user's own settings,
        entering or leaving the proxy would discard the conversation. A new limit that would make it enter the proxy
        raises AgentError `limit_unenforceable`.
        """
        if earlier is not None and earlier.requests.has_model:
            return True
        session = started.session
        if not (rules.pins_provider and has_own_settings and session.session_ref):
            return False
        if self._store.usage.has_limited_run(session.id):
            return True
        if _has_own_limit(started) and session.usage:
            message = f"the conversation uses the provider in {rules.settings_variable}, and cannot move to the proxy"
            raise AgentError(message, code="limit_unenforceable", hint="set the limit from a new session's first run")
        return False

    def _check_limits(self, started: StartedRun, provider: Provider) -> bool:
        """Return whether a limit on tokens or cost applies. Raises AgentError if it is reached or unenforceable."""
        run, session = started.run, started.session
        limits = self._store.usage.list_limits(run.id, session.workspace_id)
        if not limits:
            return False
        if reason := explain_unmetered(session.lane.profile, provider):
            raise AgentError(f"a limit on tokens or cost cannot be enforced: {reason}", code="limit_unenforceable")
        only_publishes = run.options.get("publish", {}).get("skip_agent", False)  # It can do without the model.
        if not only_publishes and (error := find_reached_limit(limits, run.id)):
            raise AgentError(error.message, code=error.code)
        return True

    def _build_session_routes(
        self,
        requests: ProviderRequests,
        plan: RoutePlan,
        provider: Provider,
        env: Mapping[str, str],
        bound: Mapping[str, ResolvedSecret],
        earlier: _SessionRoutes | None,
    ) -> _SessionRoutes:
        kept = {} if earlier is None else earlier.placeholders
        placeholders = {name: kept.get(name) or format_placeholder(self._ids.nonce()) for name in plan.origins}
        routes = {
            placeholders[name]: Route(
                origin, bound[name].value.strip(), bound[name].name, is_model=name in provider.keys
            )
            if name in bound
            else Route(origin, env[name].strip(), is_model=True)
            for name, origin in plan.origins.items()
        }
        return _SessionRoutes(placeholders, routes, requests)

    def _open_requests(
        self, started: StartedRun, fence: RunFence, plan: RoutePlan, earlier: _SessionRoutes | None, *, limited: bool
    ) -> ProviderRequests:
        """Return the attempt's meter, which all of its agents share."""
        if earlier is not None and earlier.requests.fence == fence:
            return earlier.requests
        return ProviderRequests(
            self._store.usage,
            self._outcomes,
            self._secrets,
            self._clock,
            fence,
            started.session.workspace_id,
            limited=limited,
            has_model=plan.model_path is not None,
            unreported_cost=0 if earlier is None else earlier.requests.unreported_cost,
            telemetry=self._telemetry,
        )

    def _replace(self, session_id: SessionId, routing: _SessionRoutes | None) -> None:
        """Replace a session's routes, and forget those of sessions that have left this worker."""
        with self._lock:
            live = {name: each for name, each in self._by_session.items() if name != session_id and self._is_live(each)}
            self._by_session = live if routing is None else {**live, session_id: routing}
            self._by_placeholder = {name: each for each in self._by_session.values() for name in each.routes}

    def _is_live(self, routing: _SessionRoutes) -> bool:
        return self._table.has_session(routing.requests.fence.session_id)

    def start_proxy(self) -> Proxy:
        """Return the proxy, and start it if necessary. Raises AgentError `proxy_failed`."""
        with self._starting:
            if self._proxy is None:
                if self._start_proxy is None:
                    raise AgentError("this worker has no proxy", code="proxy_failed")
                self._proxy = self._start_proxy(self._issue_ticket)
            return self._proxy

    def _issue_ticket(self, placeholders: Set[str]) -> Ticket | None:
        routing = self._by_placeholder.get(min(placeholders, default=""))
        if routing is None or not placeholders <= routing.routes.keys() or not self._is_live(routing):
            return self.tools.issue_ticket(placeholders)
        routes = {name: routing.routes[name] for name in placeholders}
        return routing.requests.open(routes) if len({route.origin for route in routes.values()}) == 1 else None


def _has_own_limit(started: StartedRun) -> bool:
    options = started.run.options
    return "max_tokens" in options or "max_cost_usd" in options
