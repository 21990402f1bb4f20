"""Describe how an agent program finds its model provider."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

QUERY_VARIABLE = "OAH_PROVIDER_QUERY"
HEADERS_VARIABLE = "OAH_PROVIDER_HEADERS"
MODEL_VARIABLE = "OAH_PROVIDER_MODEL"
"""The environment variable that names the default model, for a program that has no variable of its own for that.

`QUERY_VARIABLE` and `HEADERS_VARIABLE` do the same for a query string and for headers.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderKind:
    """The variables with which a program reaches one kind of provider. See `ProviderKindTable`."""

    name: str
    selector: str = ""
    gateway_selector: str = ""
    keys: Sequence[str] = ()
    credentials: Sequence[str] = ()
    endpoint: str = ""
    default_url: str = ""
    destination: Sequence[str] = ()
    replaced_by_endpoint: Sequence[str] = ()
    variables: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderRules:
    """How a profile's program reaches its model.

    Attributes:
        name: The name of the provider at `default_url`.
        keys: The variables that may hold the provider's key. Empty if the program cannot use the proxy.
        endpoint: The variable with the provider's address.
        default_url: The address that the program uses without that variable.
        settings_variable: A variable that makes the program load settings, which may name another address.
        pins_provider: Whether the proxy is a provider in the program's settings, which a conversation cannot change.
        env: The profile's own variables.
        kinds: The other kinds of provider. The program uses the first one whose selector is on.
        headers: The variable with further request headers.
        variables: Patterns for further variables that belong to any provider but the default one, such as its models.
        model: The variable for the model that the user's settings name for such a provider.
        caller_variables: The profile's `provider_env`.
    """

    name: str = "default"
    keys: tuple[str, ...] = ()
    endpoint: str = ""
    default_url: str = ""
    settings_variable: str = ""
    pins_provider: bool = False
    env: Mapping[str, str] = field(default_factory=dict)
    kinds: tuple[ProviderKind, ...] = ()
    headers: str = ""
    variables: tuple[str, ...] = ()
    model: str = ""
    caller_variables: tuple[str, ...] = ()

    @property
    def default_kind(self) -> ProviderKind:
        """The kind that the program uses if no selector is on."""
        return ProviderKind(name=self.name, keys=self.keys, endpoint=self.endpoint, default_url=self.default_url)

    @property
    def routing_variables(self) -> tuple[str, ...]:
        """The selectors and addresses of all kinds. An agent must get them only from its session."""
        groups = (
            (each.selector, each.gateway_selector, each.endpoint, *each.replaced_by_endpoint) for each in self.kinds
        )
        return tuple(name for group in groups for name in group if name)

    @property
    def selectors(self) -> tuple[str, ...]:
        """The variables that switch the program to another kind."""
        return tuple(kind.selector for kind in self.kinds)
