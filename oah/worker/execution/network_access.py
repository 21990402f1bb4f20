"""Give a session with `allowed_hosts` a private network, from which only those hosts can be reached.

The effective list is the intersection of the session's own, its ancestors' and its workspace's. It is computed for each
attempt, so it also applies to sessions that an earlier release created, or that are older than the workspace's list.

Before the agent starts, its process opens listening sockets on the namespace's loopback interface and passes them to
the worker. The proxy then knows each connection's session from its socket.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace

from oah.core.model.sessions.session import Session
from oah.core.options import DELEGATED, INHERITED_HOSTS
from oah.core.parsing.hosts import format_host
from oah.core.policy.isolation import hosts
from oah.core.policy.isolation.hosts import Endpoint, HostLimits, Hosts
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import AgentError, NotFound
from oah.ports.proxy import Proxy
from oah.ports.store.protocol import StartedRun
from oah.ports.store.store import Store
from oah.services.repositories.definitions import read_repository
from oah.services.runs.lineage import read_parent_session
from oah.worker.execution.provider_access import ProxiedEnvironment
from oah.worker.rules import ProfileRules
from oah.worker.state.session_network import SessionNetwork


@dataclass(frozen=True, slots=True, kw_only=True)
class Networks:
    """The networks of an agent and of its repository's setup. The lists omit the provider and OAH's own addresses."""

    agent: SessionNetwork
    agent_hosts: tuple[str, ...]
    setup: SessionNetwork
    setup_hosts: tuple[str, ...]

    def sharing_refusals_of(self, earlier: SessionNetwork) -> Networks:
        """Return these networks with the record of refused connections that an earlier agent writes to."""
        agent = replace(self.agent, refusals=earlier.refusals)
        return replace(self, agent=agent, setup=replace(self.setup, refusals=earlier.refusals))


@dataclass(frozen=True, slots=True)
class NetworkAccess:
    """Computes the allowed hosts of each attempt. Called from slot threads."""

    start_proxy: Callable[[], Proxy]
    _: KW_ONLY
    api_url: Callable[[], str | None]
    has_private_networks: bool
    nats_url: str | None
    profile: Callable[[str], ProfileRules]
    store: Store

    def restrict(self, started: StartedRun, proxied: ProxiedEnvironment) -> Networks | None:
        """Return the attempt's networks, or None if no list applies.

        Raises:
            AgentError: `hosts_unenforceable`, or `hosts_forbidden` if the session's provider is not allowed.
            Unavailable: If a list cannot be read.
        """
        session = started.session
        if self.profile(session.lane.profile).home is None:  # The profile starts no program.
            return None
        inherited = self._inherit(session, self._read_workspace_list(started))
        if (own := session.options.get("allowed_hosts")) is None and inherited.agent is None:
            return None
        if not self.has_private_networks:
            raise AgentError(
                "the session has allowed_hosts, but this worker cannot create a network namespace",
                code="hosts_unenforceable",
                hint="let the worker's sandbox use namespaces, or choose a pool whose workers can",
            )
        limits = inherited.narrowed(own, self._read_setup_hosts(session))
        listed = hosts.expand(limits.agent or ())
        services = {hosts.find_endpoint(url) for url in (self.api_url(), self.nats_url)}
        # The stored option `INHERITED_HOSTS` shows that a parent limited the list. It is needed because the parent may
        # be unknown: a fork has no link to it, and retention may have deleted it.
        # A lead's child has only variables that the lead's creator chose.
        is_limited = started.workspace_has_host_list if DELEGATED in session.options else inherited.agent is not None
        is_chosen_freely = not is_limited and INHERITED_HOSTS not in session.options
        services.add(self._find_provider(session, proxied, listed, is_chosen_freely=is_chosen_freely))
        implied = frozenset(filter(None, services))
        agent = SessionNetwork(session.id, self.start_proxy(), listed | implied)
        setup_hosts = tuple(limits.setup or ())
        setup = replace(agent, endpoints=hosts.expand(setup_hosts) | implied)
        return Networks(agent=agent, agent_hosts=tuple(limits.agent or ()), setup=setup, setup_hosts=setup_hosts)

    def _read_workspace_list(self, started: StartedRun) -> Hosts:
        if not started.workspace_has_host_list:
            return None
        return self.store.access.get_workspace(started.session.workspace_id).allowed_hosts

    def _inherit(self, session: Session, workspace_list: Hosts) -> HostLimits:
        store, limits = self.store, HostLimits(workspace_list, workspace_list)
        # Retention may have deleted an ancestor. The session's own list was derived from that ancestor's list.
        with suppress(NotFound):
            while session.parent_run_id is not None:
                session = read_parent_session(store, session, session.parent_run_id)
                if (own := session.options.get("allowed_hosts")) is not None:
                    limits = limits.narrowed(own, self._read_setup_hosts(session))
        return limits

    def _read_setup_hosts(self, session: Session) -> Sequence[str]:
        repository = read_repository(self.store.repositories, session)
        return () if repository is None else repository.setup_hosts

    def _find_provider(
        self, session: Session, proxied: ProxiedEnvironment, listed: frozenset[Endpoint], *, is_chosen_freely: bool
    ) -> Endpoint | None:
        """Return the model provider's endpoint if the program connects to it directly, so that it can be allowed too.

        A session must not use its base URL to get around a list that it inherited. Unless `is_chosen_freely`, the
        provider must therefore be the profile's default or be on the list. Raises AgentError `hosts_forbidden`.
        """
        rules = self.profile(session.lane.profile).provider
        if rules is None or proxied.has_bound_provider:
            return None
        own = resolve_provider(rules, {})
        chosen = resolve_provider(rules, proxied.env)
        url = chosen.url or chosen.default_url
        if not url:  # Only the program knows the address, so the list must name it.
            return None
        default = hosts.find_endpoint(own.url or own.default_url)
        provider = hosts.find_endpoint(url)
        if not (is_chosen_freely or provider == default or (provider and hosts.allows(listed, *provider))):
            name = chosen.kind.selector or rules.endpoint
            raise AgentError(
                f"{name} names {format_host(*provider) if provider else 'no valid host'}, "
                "which is not in the allowed_hosts of the workspace or the parent session",
                code="hosts_forbidden",
                hint="add it there, or use a secret that is bound to it",
            )
        return provider if proxied.proxy_url is None else None
