"""Serialize the options of sessions and runs without their large or sensitive parts."""

import json
from collections.abc import Mapping
from typing import Any, cast

from oah.core.model.fields import RUN_SHAPE, SESSION_SHAPE
from oah.core.model.repositories.repository import decode_repository
from oah.core.model.runs.run import Run, RunStatus
from oah.core.model.stored import Shape
from oah.core.options import McpServer, RepositoryOptions, RunOptions, SessionOptions

_SESSION_OPTIONS = Shape(SessionOptions.__optional_keys__, SESSION_SHAPE.parts)
_RUN_OPTIONS = Shape(RunOptions.__optional_keys__, RUN_SHAPE.parts)


def session_option_fields(options: SessionOptions) -> SessionOptions:
    """Return the public options, with the repository decoded and the variables and headers of MCP servers masked."""
    if not options:
        return options
    options = cast(SessionOptions, _SESSION_OPTIONS.read(options))
    if isinstance(repository := options.get("repository"), dict):
        options = {**options, "repository": cast(RepositoryOptions, decode_repository(repository))}
    return {**options, "mcp_servers": _mask_servers(options["mcp_servers"])} if "mcp_servers" in options else options


def hide_template_values(template: Mapping[str, Any]) -> dict[str, Any]:
    """Return a session template with only the names of its variables and headers, as a session shows them."""
    hidden = dict(template)
    if env := template.get("env"):
        hidden["env"] = dict.fromkeys(env)
    if servers := template.get("mcp_servers"):
        hidden["mcp_servers"] = _mask_servers(servers)
    return hidden


def _mask_servers(stored: Mapping[str, McpServer]) -> dict[str, McpServer]:
    servers = {name: server.copy() for name, server in stored.items()}
    for server in servers.values():
        for key in ("env", "headers"):
            if server.get(key):
                server[key] = dict.fromkeys(server[key], "***")
    return servers


def run_option_fields(options: RunOptions) -> RunOptions:
    """Return the public options, without the content of attachments."""
    if not options:
        return options
    options = cast(RunOptions, _RUN_OPTIONS.read(options))
    if "attachments" not in options:
        return options
    return {**options, "attachments": [{"name": each["name"]} for each in options["attachments"]]}


def parse_structured_output(run: Run) -> Any:
    """Return the reply of a completed run with an output schema as JSON data, or else None."""
    if "output_schema" not in run.options or run.status is not RunStatus.COMPLETED:
        return None
    try:
        return json.loads(run.result or "")
    except ValueError, RecursionError:  # A worker of an earlier release ignores the schema.
        return None
