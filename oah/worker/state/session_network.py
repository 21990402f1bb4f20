"""The private network of a session's programs, and the connections that it has refused."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from oah.core.parsing.hosts import LOCALHOST, format_host
from oah.core.policy.isolation import hosts
from oah.core.policy.isolation.hosts import Endpoint
from oah.ports.proxy import Proxy

_MAX_REFUSALS = 20
_PROXY_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")
_OWN_HOSTS = "localhost,127.0.0.1,::1"


@dataclass(frozen=True, slots=True)
class SessionNetwork:
    """Implements `PrivateNetwork` and `Gate`. The networks of a session's agent and commands share `refusals`."""

    session_id: str
    proxy: Proxy
    endpoints: frozenset[Endpoint]
    refusals: dict[str, str] = field(default_factory=dict, compare=False)

    @property
    def ports(self) -> Sequence[int]:
        own = int(self.proxy.url.rpartition(":")[2])
        return [own, *sorted(port for host, port in self.endpoints if host == LOCALHOST and port != own)]

    @property
    def env(self) -> Mapping[str, str]:
        variables = {**dict.fromkeys(_PROXY_VARIABLES, self.proxy.url), "NO_PROXY": _OWN_HOSTS}
        return {**variables, **{name.lower(): value for name, value in variables.items()}, "NODE_USE_ENV_PROXY": "1"}

    def serve(self, listeners: Sequence[int]) -> Callable[[], None]:
        return self.proxy.adopt(listeners, self)

    def allows(self, host: str, port: int) -> bool:
        return hosts.allows(self.endpoints, host, port)

    def record_refusal(self, host: str, port: int, reason: str) -> None:
        if len(self.refusals) < _MAX_REFUSALS:
            self.refusals[format_host(host, None if port in hosts.WEB_PORTS else port)] = reason

    def take_warnings(self) -> list[str]:
        """Describe the refusals since the last call."""
        return [f"refused a connection to {entry}: {self.refusals.pop(entry)}" for entry in list(self.refusals)]
