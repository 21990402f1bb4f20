"""Add a session's provider to its program's launch."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from urllib.parse import parse_qsl

from oah.core.dialogue.config.options import ProxyTable
from oah.core.dialogue.config.profile import Kind, Profile, build_provider_rules
from oah.core.dialogue.launch import Launch, merge_config
from oah.core.model.providers.provider_rules import HEADERS_VARIABLE, MODEL_VARIABLE, QUERY_VARIABLE
from oah.core.options import SessionOptions
from oah.core.policy.providers.resolution import resolve_provider, uses_gateway
from oah.errors import AgentError


def build_proxy_variables(profile: Profile, env: Mapping[str, str], proxy_url: str | None) -> dict[str, str]:
    """Return the variables that send the program's model requests to the proxy, if the session uses it."""
    if profile.proxy is None or proxy_url is None:
        return {}
    return resolve_provider(build_provider_rules(profile), env).point_at(proxy_url)


def add_provider(
    launch: Launch, profile: Profile, options: SessionOptions, env: Mapping[str, str], proxy_url: str | None
) -> None:
    """Configure the provider. Call this last, so that no option replaces it. Raises AgentError `spawn_failed`."""
    table = profile.proxy
    if table is None:
        return
    rules = build_provider_rules(profile)
    provider = resolve_provider(rules, env)
    if env.get(MODEL_VARIABLE) and not options.get("model"):
        launch.add(profile.options.model, env[MODEL_VARIABLE])
    if proxy_url is not None:
        launch.add(table, proxy_url)
        launch.add(table.pin, data={**provider.switches, **provider.point_at(proxy_url)})
        if table.pin is not None and table.pin.argv:
            _merge_last_argument(launch, () if profile.kind is Kind.HEADLESS else profile.argv)
    if uses_gateway(rules, env):
        launch.add(table.gateway)
    if provider.keys:
        _add_request_options(launch, table, env)


def _add_request_options(launch: Launch, table: ProxyTable, env: Mapping[str, str]) -> None:
    """Add the query and the headers. A header's value stays off the command line, which other users can read."""
    try:
        query = dict(parse_qsl(env.get(QUERY_VARIABLE, "").removeprefix("?"), strict_parsing=True))
    except ValueError:
        raise AgentError(f"invalid {QUERY_VARIABLE}: expected NAME=VALUE&NAME=VALUE", code="spawn_failed") from None
    if query:
        launch.add(table.query, data=query)
    variables = {}
    for number, line in enumerate(filter(str.strip, env.get(HEADERS_VARIABLE, "").splitlines())):
        name, separator, value = map(str.strip, line.partition(":"))
        if not (name and separator):
            raise AgentError(f"invalid {HEADERS_VARIABLE}: expected 'Name: value' on each line", code="spawn_failed")
        variables[name] = f"OAH_PROVIDER_SECRET_{number}"
        launch.env[variables[name]] = value
    if variables:
        launch.add(table.headers, data=variables)


def _merge_last_argument(launch: Launch, base: Sequence[str]) -> None:
    """Make a final `--option={JSON}` include the option's previous value, because only the last one counts."""
    option, _, added = launch.argv[-1].partition("=")
    earlier = [each for each in (*base, *launch.argv[:-1]) if each.startswith(option + "={")]
    if earlier:
        with suppress(ValueError):  # The option does not take JSON.
            merged = merge_config(json.loads(earlier[-1].partition("=")[2]), json.loads(added))
            launch.argv[-1] = f"{option}={json.dumps(merged, ensure_ascii=False)}"
