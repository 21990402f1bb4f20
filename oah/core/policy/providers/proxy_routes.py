"""Decide which of a session's API keys stay in its worker's proxy, and to which origin each is sent.

The agent gets a *placeholder* instead of such a key, and the proxy puts the real key into each request. A *bound*
secret is one that may be sent only to one origin.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address

from oah.core.policy.isolation import egress
from oah.core.policy.providers.resolution import ORIGIN_VARIABLE, Provider
from oah.errors import AgentError, InvalidRequest

PROXY_HOST_VARIABLE = "OAH_PROXY_HOST"
"""Holds the host and port of the proxy, for a URL that has a user and a password."""
PROXY_URL_VARIABLE = "OAH_PROXY_URL"
_PROXY_VARIABLES = frozenset({"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"})
_NEVER_AN_ORIGIN = (egress.AddressRange.LINK_LOCAL, egress.AddressRange.UNSPECIFIED, egress.AddressRange.MULTICAST)
LIMIT_HOLDER = "noop"
"""The agent that sends no request, so that its run can hold a limit for its children without a provider."""


@dataclass(frozen=True, slots=True)
class RoutePlan:
    """The routes of a session's requests through the proxy.

    Attributes:
        origins: For each variable that gets a placeholder, the origin to which its key is sent.
        model_path: The path of the provider's base URL, or None if model requests do not pass the proxy.
    """

    origins: Mapping[str, str]
    model_path: str | None = None


def parse_origin(text: str) -> str:
    """Return an origin in its normal form, such as `https://api.example.com`. Raises InvalidRequest `invalid_url`."""
    target = egress.parse_target_url(text.strip())
    if target.path != "/":
        raise InvalidRequest(
            "invalid origin: it must have only a scheme, a host and a port",
            code="invalid_url",
            hint=f"use {_format_origin(target)}, and put the path in the session's base URL",
        )
    try:
        kind = egress.classify_address(ip_address(target.host))
    except ValueError:
        kind = None
    if kind in _NEVER_AN_ORIGIN:
        raise InvalidRequest(f"invalid origin: {target.host} is a {kind} address", code="invalid_url")
    return _format_origin(target)


def is_header_value(key: str) -> bool:
    """Return whether a key can be sent in an HTTP header."""
    return bool(key) and key.isascii() and key.isprintable()


def find_origin(url: str) -> str | None:
    """Return an address without its path and query, or None if it is invalid or contains a login."""
    try:
        return _format_origin(egress.parse_target_url(url))
    except InvalidRequest:
        return None


def explain_unmetered(agent: str, provider: Provider, *, expects_key: bool = False) -> str | None:
    """Return why the proxy cannot see a session's model requests, or None if it can.

    `expects_key` means that the user's `oah exec` may bring a key that the session does not name.
    """
    if agent == LIMIT_HOLDER:
        return None
    names = " or ".join(provider.kind.keys)
    if provider.keys or (names and expects_key):
        return None
    if not provider.is_default_kind:
        return (
            f"{provider.kind.selector} selects {provider.kind.name}, whose cloud credentials bypass the proxy; "
            f"{f'set {names}, or ' if names else ''}use a gateway that holds them"
        )
    if not names:
        return f"the profile of the agent '{agent}' has no [proxy] table"
    return f"the session does not set {names}, and a program's own login bypasses the proxy"


def plan_routes(provider: Provider, bound: Mapping[str, str], *, metered: bool, own_settings: str = "") -> RoutePlan:
    """Plan a session's routes.

    Args:
        provider: The session's provider.
        bound: The origin of each variable that refers to a bound secret.
        metered: Whether the model must be proxied even if its key is not bound.
        own_settings: The variable for the user's own settings, if the program loads them.

    Raises:
        AgentError: `origin_mismatch` or `limit_unenforceable`.
    """
    origins = [bound[name] for name in provider.keys if name in bound]
    if not (origins or metered):
        return RoutePlan(bound)
    if not provider.keys:
        raise AgentError(f"the session's {' or '.join(provider.kind.keys)} is empty", code="limit_unenforceable")
    target = _find_endpoint(provider, origins, own_settings)
    origin = _format_origin(target)
    for name in provider.keys:
        if bound.get(name, origin) != origin:
            raise AgentError(
                f"the secret in {name} is bound to {bound[name]}, but the session's provider is {origin}",
                code="origin_mismatch",
                hint=f"set {provider.kind.endpoint} to an address on {bound[name]}, or use a secret for {origin}",
            )
    return RoutePlan({**dict.fromkeys(provider.keys, origin), **bound}, target.path.rstrip("/"))


def _find_endpoint(provider: Provider, origins: list[str], own_settings: str) -> egress.Target:
    kind = provider.kind
    url = provider.url
    if not url and origins:
        _, _, path = kind.default_url.partition("://")[2].partition("/")
        url = f"{origins[0]}/{path}"
    if not (url or provider.default_url):
        alternative = f", or the variable in {kind.default_url}" if kind.default_url else ""
        message = f"the proxy does not know the address of {kind.name}; set {kind.endpoint}{alternative}"
        raise AgentError(message, code="limit_unenforceable")
    if not url and own_settings:
        raise AgentError(
            f"the settings in {own_settings} may send the key to another provider than {provider.default_url}; "
            f"start a session with {kind.endpoint} set to the address that the key is for",
            code="limit_unenforceable",
        )
    try:
        return egress.parse_target_url(url or provider.default_url)
    except InvalidRequest as error:
        message = f"the proxy cannot use {kind.endpoint}: {error.message}"
        if origins:
            raise AgentError(message, code="origin_mismatch") from None
        raise AgentError(message, code="limit_unenforceable") from None


def describe_provider(plan: RoutePlan, provider: Provider, env: Mapping[str, str]) -> dict[str, str]:
    """Return the variable that names the provider behind the proxy, unless the session has set it."""
    origins = [plan.origins[name] for name in provider.keys if name in plan.origins]
    return {ORIGIN_VARIABLE: origins[0]} if origins and not env.get(ORIGIN_VARIABLE) else {}


def exempt_loopback(env: Mapping[str, str]) -> dict[str, str]:
    """Return `NO_PROXY` variables that include 127.0.0.1, if the environment names an HTTP proxy.

    Without them, the agent would send its requests for the worker's own proxy to that other proxy.
    """
    if not any(name.upper() in _PROXY_VARIABLES for name in env):
        return {}
    either = env.get("NO_PROXY") or env.get("no_proxy", "")
    lists = {name: env.get(name) or either for name in ("NO_PROXY", "no_proxy")}
    return {name: hosts if hosts == "*" else f"{hosts},127.0.0.1".lstrip(",") for name, hosts in lists.items()}


def _format_origin(target: egress.Target) -> str:
    return f"{target.scheme}://{target.authority}"
