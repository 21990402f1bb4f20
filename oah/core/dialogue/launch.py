"""Turn a session's portable options into the arguments, variables and configuration of its program."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from oah.core.dialogue.config.options import LaunchTable, OptionsTable
from oah.core.options import McpServer, SessionOptions
from oah.errors import AgentError

_PLACEHOLDER = re.compile(r"\{(value|toml|json)\}")
_VARIABLE = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")
_AWAIT_SERVER = {"required": True, "startup_timeout_sec": 60}
"""Otherwise the program begins a turn without a slow server, and ignores one that fails."""


@dataclass(slots=True)
class Launch:
    """What the options add to a program's launch. See `LaunchTable`. `mcp_servers` has its variables expanded."""

    argv: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    config: dict[str, Any] = field(default_factory=dict)
    mode: str = ""
    mcp_servers: dict[str, McpServer] = field(default_factory=dict)

    def add(self, table: LaunchTable | None, value: str = "", *, data: object = None) -> None:
        """Add one option. `data` is the content of `{toml}` and `{json}`, if it differs from `value`."""
        if table is not None:
            data = data or value
            values = {"value": value, "toml": _format_toml(data), "json": json.dumps(data, ensure_ascii=False)}
            self.argv += _fill(list(table.argv), values)
            self.env |= _fill(table.env, values)
            config = {
                key: data if each == "{toml}" else _fill(each, values, data=data) for key, each in table.config.items()
            }
            self.config = merge_config(self.config, config)
            self.mode = table.mode or self.mode


def plan_launch(table: OptionsTable, options: SessionOptions, env: Mapping[str, str], *, mcp_file: str) -> Launch:
    """Map the options. Raises AgentError `spawn_failed` if an MCP server names a variable that `env` lacks."""
    servers = options.get("mcp_servers", {})
    launch = Launch(mcp_servers={name: _expand_server(server, env) for name, server in servers.items()})
    for name in ("model", "effort", "instructions"):
        if value := options.get(name):
            launch.add(getattr(table, name), str(value))
    if "permissions" in options:
        launch.add(getattr(table.permissions, options["permissions"]))
    if servers and table.mcp_servers is not None:
        _require_expressible(servers, table.mcp_servers)
        variables: dict[str, str] = {}
        toml = {name: _move_values_to_env(each, variables) | _AWAIT_SERVER for name, each in launch.mcp_servers.items()}
        launch.add(table.mcp_servers, mcp_file, data=toml)
        launch.env |= variables
    return launch


def _require_expressible(servers: Mapping[str, McpServer], table: LaunchTable) -> None:
    """Raise AgentError `option_unsupported` for a server that `{toml}` cannot describe, or not without a leak."""
    in_arguments = any("{toml}" in argument for argument in table.argv)
    for name, server in servers.items() if in_arguments or "{toml}" in str(table.config) else ():
        if server.get("type") == "sse":
            raise AgentError(f"mcp_servers.{name}: the program does not support sse", code="option_unsupported")
        if in_arguments and _VARIABLE.search(server.get("url", "")):
            raise AgentError(
                f"mcp_servers.{name}: a variable in the url would be visible on the program's command line",
                code="option_unsupported",
                hint="put secrets in headers, or use the program's ACP profile",
            )


def merge_config(base: Mapping[str, Any], extra: Mapping[str, Any]) -> dict[str, Any]:
    """Merge nested tables. Other values of `extra` replace those of `base`."""
    merged = dict(base)
    for key, value in extra.items():
        both_tables = isinstance(value, Mapping) and isinstance(merged.get(key), Mapping)
        merged[key] = merge_config(merged[key], value) if both_tables else value
    return merged


def _expand_server(server: McpServer, env: Mapping[str, str]) -> McpServer:
    def lookup(match: re.Match[str]) -> str:
        value: str | None = env.get(match[1], match[2])
        if value is None:
            raise AgentError(f"mcp_servers uses ${{{match[1]}}}, which the session's env lacks", code="spawn_failed")
        return value

    def expand(values: Mapping[str, str]) -> dict[str, str]:
        return {name: _VARIABLE.sub(lookup, value) for name, value in values.items()}

    if "url" in server:
        return {
            "type": server.get("type", "http"),
            "url": _VARIABLE.sub(lookup, server["url"]),
            "headers": expand(server.get("headers", {})),
        }
    command, *args = (_VARIABLE.sub(lookup, each) for each in (server["command"], *server.get("args", ())))
    return {"command": command, "args": args, "env": expand(server.get("env", {}))}


def _move_values_to_env(server: McpServer, variables: dict[str, str]) -> dict[str, Any]:
    """Describe a server for a command line, which other users can read. Secrets go to `variables`."""
    names = {}
    for name, value in (server["headers"] if "url" in server else server["env"]).items():
        names[name] = f"OAH_MCP_SECRET_{len(variables)}"
        variables[names[name]] = value
    if "url" in server:
        return {"url": server["url"], "env_http_headers": names}
    script = "".join(f'export {name}="${variable}"; ' for name, variable in names.items()) + 'exec "$@"'
    arguments = ["-c", script, "sh", server["command"], *server["args"]]
    return {"command": "sh", "args": arguments, "env_vars": list(names.values())}


def _fill(template: Any, values: Mapping[str, str], *, data: object = None) -> Any:
    if template == "{json}" and data is not None:
        return data
    if isinstance(template, Mapping):
        return {key: _fill(each, values, data=data) for key, each in template.items()}
    if isinstance(template, list):
        return [_fill(each, values, data=data) for each in template]
    return _PLACEHOLDER.sub(lambda match: values[match[1]], template) if isinstance(template, str) else template


def _format_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_format_toml(key)}={_format_toml(each)}" for key, each in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
