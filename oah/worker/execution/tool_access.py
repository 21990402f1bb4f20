"""Route an agent's calls of the delegation tools through the worker's proxy to the API.

A warm agent outlives its run key, so it gets a placeholder for the current one. The proxy also repeats each call until
it has a result. Neither a long wait nor a restart of the API therefore costs a model request.
"""

import logging
import threading
from collections.abc import Callable, Set
from dataclasses import dataclass
from datetime import timedelta
from urllib.parse import urlsplit

from oah.core.model.providers.provider_error import ProviderFailure
from oah.core.model.providers.usage import Usage
from oah.core.model.sessions.delegation import find_lead
from oah.core.model.sessions.session import Session
from oah.core.options import McpServer
from oah.errors import AgentError
from oah.ports.clock import Ids
from oah.ports.proxy import Forward, Ticket, format_placeholder
from oah.ports.store.types import RunFence
from oah.services.access.run_keys import run_key
from oah.worker.rules import ProfileRules
from oah.worker.state.lease_table import LeaseTable

log = logging.getLogger(__name__)


class ToolAccess:
    """Issues the placeholders to slot threads, and tickets to the proxy."""

    def __init__(
        self, leases: LeaseTable, *, api_url: Callable[[], str | None], ids: Ids, profile: Callable[[str], ProfileRules]
    ) -> None:
        self._api_url = api_url
        self._ids = ids
        self._profile = profile
        self._leases = leases
        self._lock = threading.Lock()
        self._fences: dict[str, RunFence] = {}

    def has_tools(self, session: Session) -> bool:
        """Return whether the session's agent gets the delegation tools. A child can also work without them."""
        return find_lead(session) is not None and self._profile(session.lane.profile).takes_tools

    def grant(self, fence: RunFence, proxy_url: str) -> tuple[McpServer, str]:
        """Return the MCP server and its placeholder, which stay the same during a lease. Raises AgentError."""
        if (api_url := self._api_url()) is None:
            raise AgentError("delegation needs the API's address", code="spawn_failed", hint="set OAH_API_URL")
        with self._lock:
            live = {
                name: each
                for name, each in self._fences.items()
                if self._leases.find_token(each.session_id) == each.token
            }
            own = next((name for name, each in live.items() if each.session_id == fence.session_id), None)
            placeholder = own or format_placeholder(self._ids.nonce())
            self._fences = {**live, placeholder: fence}
        url = f"{proxy_url}{urlsplit(api_url).path.rstrip('/')}/v1/mcp"
        return {"url": url, "headers": {"Authorization": f"Bearer {placeholder}"}}, placeholder

    def issue_ticket(self, placeholders: Set[str]) -> Ticket | None:
        """Return a ticket that forwards a tool call to the API, with the run key in place of its placeholder.

        Returns None unless the call has exactly one placeholder, which must be known. The API refuses the key of an
        attempt that has ended.
        """
        fence = self._fences.get(min(placeholders)) if len(placeholders) == 1 else None
        if fence is None:
            return None
        api = urlsplit(self._api_url() or "")
        keys = dict.fromkeys(placeholders, run_key(fence))
        return _ToolCall(fence.session_id, Forward(f"{api.scheme}://{api.netloc}", keys, self._ids.nonce()))


@dataclass(slots=True, eq=False)
class _ToolCall:
    """Implements `Ticket` for a request that has no usage and no rate limit."""

    session_id: str
    route: Forward
    is_model: bool = False
    has_failed: bool = False

    def admit(self, model: str) -> Forward:
        return self.route

    def record_outcome(self, failure: ProviderFailure | None) -> None:
        if failure is not None and not self.has_failed:
            self.has_failed = True
            log.warning("session %s: a tool call waits for %s: %s", self.session_id, self.route.origin, failure.message)

    def save(self) -> bool:
        return True

    def throttle_key(self, wait: timedelta, message: str) -> None: ...
    def record_latency(self, seconds: float) -> None: ...
    def report(self, usage: Usage, model: str) -> None: ...
    def report_uncounted(self) -> None: ...
    def close(self) -> None: ...
