"""Express the provider in a user's settings as the variables that a session needs to reach it."""

import json
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlencode

from oah.core.dialogue.protocol.fields import Json, get_object, get_text
from oah.core.model.providers.provider_rules import HEADERS_VARIABLE, MODEL_VARIABLE, QUERY_VARIABLE
from oah.core.model.sessions.settings_layout import SettingsLayout

_DEFAULT_PROVIDERS = ("", "openai")
_NO_KEY = "no-key-required"
"""The dummy API key for a provider that needs none, so that it never gets the user's key for another provider."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfiguredProvider:
    """The provider that a settings file selects.

    Attributes:
        variables: The equivalent variables. Empty for the program's default provider.
        sources: The names in the environment from which the file takes values.
        fault: Why no variables can express the provider.
    """

    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    sources: tuple[str, ...] = ()
    fault: str = ""


def has_key_helper(path: Path) -> bool:
    """Return whether a `settings.json` names a command that prints the provider's key."""
    try:
        return bool(get_text(json.loads(path.read_bytes()), "apiKeyHelper"))
    except OSError, ValueError:
        return False


def parse_toml_provider(text: str, layout: SettingsLayout, environment: Mapping[str, str]) -> ConfiguredProvider:
    """Return the provider that a `config.toml` selects.

    A provider that uses the stored login needs no variables, unless the user has exported a key.
    """
    try:
        config = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:  # The program may accept newer TOML.
        may_select = "base_url" in text or "model_provider" in text
        return ConfiguredProvider(fault=f"may select a provider, but cannot be parsed: {error}" if may_select else "")
    config.update(get_object(config, "profiles", get_text(config, "profile")))
    name = get_text(config, "model_provider")
    if name in _DEFAULT_PROVIDERS:
        url = get_text(config, "openai_base_url")
        return ConfiguredProvider(variables={layout.endpoint: url} if url else {})
    table = get_object(config, "model_providers", name)
    if table.get("requires_openai_auth") and "env_key" not in table:
        if not environment.get(layout.key):
            return ConfiguredProvider()
        table = {**table, "env_key": layout.key}
    if "base_url" not in table and table.get("env_key") == layout.key:
        return ConfiguredProvider()
    source = get_text(table, "env_key")
    sources = tuple(map(str, filter(None, (source, *get_object(table, "env_http_headers").values()))))
    if fault := _find_fault(table, environment):
        return ConfiguredProvider(sources=sources, fault=f"select the provider '{name}', {fault}")
    variables = {
        layout.endpoint: get_text(table, "base_url"),
        layout.key: environment.get(source) or get_text(table, "experimental_bearer_token") or _NO_KEY,
        QUERY_VARIABLE: urlencode(get_object(table, "query_params")),
        HEADERS_VARIABLE: _format_headers(table, environment),
        MODEL_VARIABLE: get_text(config, "model"),
    }
    return ConfiguredProvider(variables=variables, sources=sources)


def _find_fault(table: Json, environment: Mapping[str, str]) -> str | None:
    if not get_text(table, "base_url") or table.keys() & {"auth", "aws"}:
        return "which has no fixed address and key"
    source = get_text(table, "env_key")
    return f"whose key {source} is not exported" if source and not environment.get(source) else None


def _format_headers(table: Json, environment: Mapping[str, str]) -> str:
    exported = {name: environment.get(str(source)) for name, source in get_object(table, "env_http_headers").items()}
    headers = (*get_object(table, "http_headers").items(), *exported.items())
    return "\n".join(f"{name}: {value}" for name, value in headers if value)
