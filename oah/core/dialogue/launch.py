"""Turn a session's portable options into the arguments, variables and configuration of its program."""

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, cast

from oah.core.dialogue.config.options import LaunchTable, OptionsTable
from oah.core.model.sessions.user_environment import UserEnvironment
from oah.core.options import DELEGATED, McpServer, SessionOptions
from oah.errors import AgentError
lazy from oah.core.model.sessions.delegation import SERVER_NAME

_PLACEHOLDER = re.compile(r"\{(value|toml|json)\}")
_VARIABLE = re.compile(r"\$\{(\w+)(?::-([^}]{0,2000}+))?\}")
_AWAIT_SERVER = {"required": True, "startup_timeout_sec": 60}
"""The fields that make the program wait for an MCP server.

Without them, it begins a turn before a slow server is ready, and ignores a server that fails.
"""


@dataclass(slots=True)
class Launch:
    """What the options add to a program's launch. See `LaunchTable`. `mcp_servers` has its variables expanded."""

    argv: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    config: dict[str, Any] = field(default_factory=dict)
    mode: str = ""
    mcp_servers: dict[str, McpServer] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)

    def add(self, table: LaunchTable | None, value: str = "", *, data: object = None) -> None:
        """Add the arguments, variables and configuration that `table` defines for one option.

        `value` fills the placeholder `{value}`. `data` fills `{toml}` and `{json}`, and defaults to `value`.
        """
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


def plan_launch(
    table: OptionsTable,
    options: SessionOptions,
    env: Mapping[str, str],
    *,
    mcp_file: str,
    user: UserEnvironment | None = None,
    unset_file: str = "",
    project_servers: Mapping[str, Any] | None = None,
) -> Launch:
    """Convert a session's options to its program's arguments, variables and configuration.

    `table` is the profile's mapping of the options. `mcp_file` is the path of the file that lists the MCP servers.
    `unset_file` is the path of the script that unsets the credentials withheld from the `user` environment.

    Raises AgentError `spawn_failed` if an MCP server names a variable that `env` lacks.
    """
    as_user = None if user is None else table.user_environment
    user = user or UserEnvironment()
    env = {**user.variables, **env}
    servers = options.get("mcp_servers", {})
    launch = Launch(mcp_servers={name: _expand_server(server, env) for name, server in servers.items()})
    launch.add(as_user, unset_file)
    launch.env = {name: value for name, value in launch.env.items() if name not in env}  # The user's own hook stays.
    for name in ("model", "effort"):
        if value := options.get(name):
            launch.add(getattr(table, name), str(value))
    if instructions := "\n\n".join(filter(None, (user.instructions, options.get("instructions")))):
        launch.add(table.instructions, instructions)
    if "permissions" in options:
        launch.add(getattr(table.permissions, options["permissions"]))
    if table.mcp_servers is not None:
        _require_expressible(servers, table.mcp_servers)
    _configure_delegation(launch, table, options)
    others = {**user.mcp_servers, **(project_servers or {})}
    inherited = {name: server for name, server in others.items() if name not in servers}
    _add_servers(launch, table.mcp_servers, inherited, env, mcp_file=mcp_file)
    return launch


def _configure_delegation(launch: Launch, table: OptionsTable, options: SessionOptions) -> None:
    if SERVER_NAME not in launch.mcp_servers or not ("delegate_to" in options or DELEGATED in options):
        return
    may_edit = options.get("permissions", table.default_permissions) in ("edit", "all")
    for each in filter(None, (table.delegate_to, table.approve_apply if may_edit else None)):
        launch.add(each)
        launch.mcp_servers[SERVER_NAME] = cast(McpServer, merge_config(launch.mcp_servers[SERVER_NAME], each.server))


def _add_servers(
    launch: Launch, table: LaunchTable | None, inherited: dict[str, Any], env: Mapping[str, str], *, mcp_file: str
) -> None:
    """Add the session's MCP servers to the launch, and those `inherited` from the user and the project.

    Some programs take their servers as inline data instead of from `mcp_file`. Such a program expands no variables in a
    server's definition, so the inherited definitions are not expanded for it.
    """
    if table is not None and _takes_data(table):
        awaited = {name: {**server, **_AWAIT_SERVER} for name, server in launch.mcp_servers.items()}
        if toml := {name: _move_values_to_env(server, launch.env) for name, server in (inherited | awaited).items()}:
            launch.add(table, mcp_file, data=toml)
    else:
        _add_inherited_servers(launch, inherited, env)
        if launch.mcp_servers:
            launch.add(table, mcp_file)


def _add_inherited_servers(launch: Launch, servers: Mapping[str, Any], env: Mapping[str, str]) -> None:
    """Add the user's own MCP servers to the launch.

    A server that needs a missing variable is skipped with a warning. Without OAH, the program would also start without
    it.
    """
    for name, server in servers.items():
        references = _VARIABLE.finditer(json.dumps(server))
        if missing := next((each[1] for each in references if each[2] is None and each[1] not in env), None):
            launch.warnings.append(f"your MCP server {name} was not started, because it needs --pass-env {missing}")
        else:
            launch.mcp_servers[name] = server | _expand_server(server, env)


def _takes_data(table: LaunchTable) -> bool:
    return any(placeholder in str((table.argv, table.env, table.config)) for placeholder in ("{toml}", "{json}"))


def _require_expressible(servers: Mapping[str, McpServer], table: LaunchTable) -> None:
    """Raise AgentError `option_unsupported` for an MCP server that cannot be passed through `{toml}`.

    That placeholder cannot describe an SSE server. On a command line, it would also reveal the value of any variable in
    a server's URL.
    """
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


def _move_values_to_env(server: Mapping[str, Any], variables: dict[str, str]) -> dict[str, Any]:
    """Describe a server for a command line, which other users can read. Secrets go to `variables`."""
    names = {}
    for name, value in server.get("headers" if "url" in server else "env", {}).items():
        names[name] = f"OAH_MCP_SECRET_{len(variables)}"
        variables[names[name]] = value
    kept = {key: value for key, value in server.items() if key not in ("type", "headers", "env")}
    if "url" in server:
        return kept | {"env_http_headers": {**names, **server.get("env_http_headers", {})}}
    script = "".join(f'export {shlex.quote(name)}="${variable}"; ' for name, variable in names.items()) + 'exec "$@"'
    arguments = ["-c", script, "sh", server["command"], *server.get("args", ())]
    return kept | {"command": "sh", "args": arguments, "env_vars": [*names.values(), *server.get("env_vars", ())]}


def _fill(template: Any, values: Mapping[str, str], *, data: object = None) -> Any:
    if template == "{json}" and data is not None:
        return data
    if isinstance(template, Mapping):
        return {key: _fill(each, values, data=data) for key, each in template.items()}
    if isinstance(template, list):
        return [_fill(each, values, data=data) for each in template]
    return _PLACEHOLDER.sub(lambda match: values[match[1]], template) if isinstance(template, str) else template


def format_toml_file(table: Mapping[str, Any]) -> str:
    """Return a TOML document with one line for each entry."""
    return "".join(f"{_format_toml(key)} = {_format_toml(value)}\n" for key, value in table.items())


def _format_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_format_toml(key)}={_format_toml(each)}" for key, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_format_toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
