"""Resolve the model provider that a program uses with given variables.

`oah exec`, the API, the proxy and the drivers all call `resolve_provider`, so that they agree on the answer.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from oah.core.model.providers.provider_rules import ProviderKind, ProviderRules
from oah.core.model.sessions.session import EnvValue
from oah.errors import InvalidRequest
lazy from oah.core.policy.isolation import egress

GATEWAY = "gateway"
ORIGIN_VARIABLE = "OAH_PROVIDER_ORIGIN"
"""The origin that answers the model requests. A session may set it for a gateway that passes them on unchanged."""

_ON = ("1", "true", "yes", "on")
_URL_VARIABLE = re.compile(r"\{(\w+)\}")
_HOST_LABEL = re.compile(r"[A-Za-z0-9-]+")
_CREDENTIAL = re.compile(r"_(KEY|KEY_ID|TOKEN|CONTENT)$")
_DESTINATION = re.compile(r"_(URL|BASE|ENDPOINT|HOST|REGION|LOCATION|RESOURCE|PROJECT|PROJECT_ID|PROVIDER)$|_USE_")


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    """The provider of one session or user. It names the variables with credentials, and never holds their values.

    Attributes:
        kind: The variables that the program reads for this provider.
        url: The address that the variables name, directly or through a region. Empty if they name none.
        default_url: The address to use if `url` is empty. Empty if it depends on a variable.
        keys: Those of `kind.keys` that are set.
        headers: The variable with extra request headers.
        switches: The values that make the program use this kind, and no other.
    """

    kind: ProviderKind
    url: str
    default_url: str
    keys: tuple[str, ...]
    headers: str
    switches: Mapping[str, str]

    @property
    def is_default_kind(self) -> bool:
        """Whether the program speaks its maker's own protocol, to the maker or to a gateway."""
        return not self.kind.selector

    @property
    def credential_names(self) -> tuple[str, ...]:
        """All variables that may hold a credential."""
        return (*self.kind.keys, *self.kind.credentials)

    @property
    def destination_names(self) -> tuple[str, ...]:
        """The names of the environment variables that determine the address of this kind of provider."""
        return tuple(filter(None, (self.kind.endpoint, self.kind.gateway_selector, *self.kind.destination)))

    def point_at(self, url: str) -> dict[str, str]:
        """Return the variables that replace the provider's address."""
        return {**dict.fromkeys(self.kind.replaced_by_endpoint, ""), self.kind.endpoint: url}

    def classify(self, url: str) -> str:
        """Name the provider at an address. The maker's protocol on another host than the maker's is a gateway."""
        if not (self.is_default_kind and url):
            return self.kind.name
        try:
            host = egress.parse_target_url(url).host
            default = egress.parse_target_url(self.default_url).host
        except InvalidRequest:  # The program reports its malformed address.
            return GATEWAY
        return self.kind.name if host == default or host.endswith(f".{default}") else GATEWAY


def resolve_provider(rules: ProviderRules, variables: Mapping[str, EnvValue]) -> Provider:
    """Return the provider for a session's or a user's variables. A reference to a secret counts as set."""
    env = {**rules.env, **variables}
    kind = next((each for each in rules.kinds if is_on(env.get(each.selector))), rules.default_kind)
    switches = {name: "1" if name == kind.selector else "" for name in rules.selectors}
    if is_on(env.get(kind.gateway_selector)):
        kind = replace(kind, keys=(*kind.keys, *rules.keys))
    texts = {name: value for name, value in env.items() if isinstance(value, str)}
    return Provider(
        kind=_add_undeclared(kind, rules),
        url=texts.get(kind.endpoint, "") if env.get(kind.endpoint) else _fill_url(kind.default_url, texts),
        default_url="" if _URL_VARIABLE.search(kind.default_url) else kind.default_url,
        keys=tuple(name for name in kind.keys if env.get(name)),
        headers=rules.headers,
        switches=switches,
    )


def is_on(value: EnvValue | None) -> bool:
    """Return whether a selector has a value that programs read as true."""
    return value.strip().lower() in _ON if isinstance(value, str) else value is not None


def uses_gateway(rules: ProviderRules, env: Mapping[str, str]) -> bool:
    """Return whether a session has a key for another host than the program's default or one of its regions."""
    provider = resolve_provider(rules, env)
    url = {**rules.env, **env}.get(ORIGIN_VARIABLE) or provider.url
    return bool(provider.keys) and provider.classify(url) == GATEWAY


def _add_undeclared(kind: ProviderKind, rules: ProviderRules) -> ProviderKind:
    """Return `kind` with the variables that a profile lists in `provider_env` without declaring their role.

    A variable's name decides whether it counts as a credential or as part of the provider's address.
    """
    names = [name for name in rules.caller_variables if name not in (*rules.keys, rules.endpoint, *rules.selectors)]
    return replace(
        kind,
        credentials=(*kind.credentials, *filter(_CREDENTIAL.search, names)),
        destination=(*kind.destination, *filter(_DESTINATION.search, names)),
    )


def _fill_url(template: str, env: Mapping[str, str]) -> str:
    """Put a region or a resource into an address. Any value but a single label could name another host."""
    names = _URL_VARIABLE.findall(template)
    is_complete = names and all(_HOST_LABEL.fullmatch(env.get(name, "")) for name in names)
    return template.format_map(env) if is_complete else ""
