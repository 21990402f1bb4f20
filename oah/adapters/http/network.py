"""Network backend that enforces the egress policy and one overall deadline per request.

The host name is resolved once, and the connection goes to an IP address that passed the policy. This prevents DNS
rebinding. The Host header and TLS still use the host name.
"""

import httpcore

from oah.adapters.http.deadline import Deadline, DeadlineBackend
from oah.core.policy.isolation import egress


class EgressDenied(Exception):
    """The egress policy denies every address of the host."""


class HostNotResolved(Exception):
    """The host name could not be resolved."""


class EgressCheckedBackend(DeadlineBackend):
    """httpcore backend that connects only to allowed addresses."""

    def __init__(self, rules: egress.EgressRules, deadline: Deadline) -> None:
        super().__init__(deadline, httpcore)
        self._rules = rules

    def resolve(self, host: str, port: int) -> list[str]:
        """Return the host's allowed addresses. Raises EgressDenied, HostNotResolved or ConnectTimeout."""
        try:
            found = super().resolve(host, port)
        except httpcore.ConnectError as error:
            raise HostNotResolved(str(error)) from error
        if not found:
            raise HostNotResolved(f"{host} has no address")
        denials = {address: egress.get_denial_reason(address, self._rules) for address in found}
        allowed = [address for address, reason in denials.items() if reason is None]
        if not allowed:
            raise EgressDenied("; ".join(filter(None, denials.values())))
        return allowed
