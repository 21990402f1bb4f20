"""Describe how an agent program finds its model provider, so that the worker can route it through the proxy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderRules:
    """How a profile's program reaches its model.

    Attributes:
        keys: The variables that may hold the provider's key. Empty if the program cannot use the proxy.
        endpoint: The variable with the provider's address.
        default_url: The address that the program uses without that variable.
        settings_variable: A variable that makes the program load settings, which may name another address.
        pins_provider: Whether the proxy is a provider in the program's settings, which a conversation cannot change.
        env: The profile's own variables.
    """

    keys: tuple[str, ...] = ()
    endpoint: str = ""
    default_url: str = ""
    settings_variable: str = ""
    pins_provider: bool = False
    env: Mapping[str, str] = field(default_factory=dict)
