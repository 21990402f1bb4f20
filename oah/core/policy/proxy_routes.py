"""Decide which of a session's API keys stay in its worker's proxy, and to which origin each is sent.

The agent gets a *placeholder* instead of such a key, and the proxy puts the real key into each request. A *bound*
secret is one that may be sent only to one origin.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from ipaddress import ip_address

from oah.core.model.provider_rules import ProviderRules
from oah.core.policy import egress
from oah.errors import AgentError, InvalidRequest

PROXY_URL_VARIABLE = "OAH_PROXY_URL"
ORIGIN_VARIABLE = "OAH_PROVIDER_ORIGIN"
"""The origin that answers the model requests. A session may set it for a gateway that passes them on unchanged."""
_PROXY_VARIABLES = frozenset({"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"})
_NEVER_AN_ORIGIN = (egress.AddressRange.LINK_LOCAL, egress.AddressRange.UNSPECIFIED, egress.AddressRange.MULTICAST)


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


def explain_unmetered(agent: str, rules: ProviderRules | None, variables: Collection[str]) -> str | None:
    """Return why the proxy cannot see the model requests of a session with these variables, or None if it can."""
    if rules is None or not rules.keys:
        return f"the profile of the agent '{agent}' has no [proxy] table"
    if not any(name in variables or name in rules.env for name in rules.keys):
        return f"the session does not set {' or '.join(rules.keys)}, and a program's own login bypasses the proxy"
    return None


def plan_routes(
    rules: ProviderRules, env: Mapping[str, str], bound: Mapping[str, str], *, metered: bool, linked: bool = False
) -> RoutePlan:
    """Plan a session's routes.

    Args:
        rules: The profile's rules.
        env: The variables of the profile and the session, without the bound ones.
        bound: The origin of each variable that refers to a bound secret.
        metered: Whether the model must be proxied even if its key is not bound.
        linked: Whether the user's own settings are linked into the agent's home.

    Raises:
        AgentError: `origin_mismatch` or `limit_unenforceable`.
    """
    origins = [bound[name] for name in rules.keys if name in bound]
    if not (origins or metered):
        return RoutePlan(bound)
    target = _find_endpoint(rules, env, origins, linked=linked)
    origin = _format_origin(target)
    for name in rules.keys:
        if bound.get(name, origin) != origin:
            raise AgentError(
                f"the secret in {name} is bound to {bound[name]}, but the session's provider is {origin}",
                code="origin_mismatch",
                hint=f"remove {rules.endpoint} from the session, or use a secret for that origin",
            )
    unbound = {name: origin for name in rules.keys if env.get(name)}
    if not (origins or unbound):
        raise AgentError(f"the session's {' or '.join(rules.keys)} is empty", code="limit_unenforceable")
    return RoutePlan({**unbound, **bound}, target.path.rstrip("/"))


def _find_endpoint(rules: ProviderRules, env: Mapping[str, str], origins: list[str], *, linked: bool) -> egress.Target:
    url = env.get(rules.endpoint)
    if not url and origins:
        url = origins[0] + egress.parse_target_url(rules.default_url).path
    if not url and (linked or env.get(rules.settings_variable)):
        raise AgentError(
            f"the settings in {rules.settings_variable} may send the key to another provider than {rules.default_url}; "
            f"start a session with {rules.endpoint} set to the address that the key is for",
            code="limit_unenforceable",
        )
    try:
        return egress.parse_target_url(url or rules.default_url)
    except InvalidRequest as error:
        message = f"the proxy cannot use {rules.endpoint}: {error.message}"
        if origins:
            raise AgentError(message, code="origin_mismatch") from None
        raise AgentError(message, code="limit_unenforceable") from None


def describe_provider(plan: RoutePlan, rules: ProviderRules, env: Mapping[str, str]) -> dict[str, str]:
    """Return the variable that names the provider behind the proxy, unless the session has set it."""
    origins = [plan.origins[name] for name in rules.keys if name in plan.origins]
    return {ORIGIN_VARIABLE: origins[0]} if origins and not env.get(ORIGIN_VARIABLE) else {}


def uses_gateway(rules: ProviderRules, env: Mapping[str, str]) -> bool:
    """Return whether a session has a key for another provider than the program's default or one of its regions."""
    env = {**rules.env, **env}
    url = env.get(ORIGIN_VARIABLE) or env.get(rules.endpoint)
    if not (url and any(map(env.get, rules.keys))):
        return False
    try:
        host = egress.parse_target_url(url).host
        default = egress.parse_target_url(rules.default_url).host
    except InvalidRequest:  # The program reports its malformed address.
        return True
    return host != default and not host.endswith(f".{default}")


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
