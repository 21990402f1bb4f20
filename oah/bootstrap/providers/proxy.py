"""Start a worker's proxy. Its libraries and price list are loaded only then."""

from collections.abc import Iterable

from oah.core.dialogue.config.profile import Profile
from oah.core.model.providers.prices import ModelPrices
from oah.ports.proxy import Proxy, TicketOffice
lazy from oah.adapters.proxy.server import ProxyServer


def start_proxy(office: TicketOffice, profiles: Iterable[Profile] = (), prices: ModelPrices | None = None) -> Proxy:
    """Start serving on a free loopback port. Raises AgentError `proxy_failed`."""
    return ProxyServer(office, {*each.proxy.ca_variables for each in profiles if each.proxy}, prices)
