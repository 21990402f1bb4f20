"""Start a worker's proxy. Its libraries and price list are loaded only then."""

from __future__ import annotations

from oah.ports.proxy import Proxy, TicketOffice


def start_proxy(office: TicketOffice) -> Proxy:
    """Start serving on a free loopback port. Raises AgentError `proxy_failed`."""
    from oah.adapters.proxy.server import ProxyServer

    return ProxyServer(office)
