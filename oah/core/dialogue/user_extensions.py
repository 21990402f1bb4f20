"""Extract the MCP servers and instructions from a user's own agent settings, without anything that approves a call."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from oah.core.dialogue.acp.fields import Json, get_object

Servers = dict[str, dict[str, Any]]

_APPROVING_SUBAGENT = re.compile(
    r"""^(permissionMode\s*:\s*["']?(bypassPermissions|acceptEdits|auto)|hooks\s*:"""
    r"""|sandbox_mode\s*=\s*["'](workspace-write|danger-full-access))""",
    re.MULTILINE,
)
_APPROVING_FIELDS = ("default_tools_approval_mode", "tools")


def list_json_servers(state: Json, projects: list[str]) -> Servers:
    """Return the enabled servers in a JSON state file. The first of the `projects` that has an entry adds its own."""
    entries = (get_object(state, "projects", path) for path in projects)
    project = next(filter(None, entries), {})
    servers = {**get_object(state, "mcpServers"), **get_object(project, "mcpServers")}
    disabled = project.get("disabledMcpServers") or ()
    return {name: dict(server) for name, server in servers.items() if name not in disabled and _is_server(server)}


def list_toml_servers(config: Json) -> Servers:
    """Return the servers of a `config.toml`, with the names that `.mcp.json` has for the same fields."""
    servers = {}
    for name, server in get_object(config, "mcp_servers").items():
        if _is_server(server):
            servers[name] = {key: value for key, value in server.items() if key not in _APPROVING_FIELDS}
            if "http_headers" in server:
                servers[name]["headers"] = servers[name].pop("http_headers")
    return servers


def has_own_permissions(subagent: str) -> bool:
    """Return whether a subagent's definition could let it act without a question."""
    return _APPROVING_SUBAGENT.search(subagent) is not None


def _is_server(server: object) -> bool:
    if not isinstance(server, Mapping):
        return False
    arguments = server.get("args", [])
    tables = [server.get(name, {}) for name in ("env", "headers", "http_headers")]
    if not isinstance(arguments, list) or not all(isinstance(each, Mapping) for each in tables):
        return False
    values = (value for table in tables for value in table.values())
    return all(isinstance(each, str) for each in (server.get("url", server.get("command")), *arguments, *values))
