"""Serialize the options of sessions and runs without their large or sensitive parts."""

from __future__ import annotations

import json
from typing import Any, cast

from oah.core.model.repositories.repository import decode_repository
from oah.core.model.runs.run import Run, RunStatus
from oah.core.options import (
    ANCESTORS,
    AUTOMATIC_REVIEW,
    CHANGE,
    DELEGATED,
    INHERITED_HOSTS,
    NEEDS_RELEASE,
    PENDING_SETTINGS,
    REWOUND_TO,
    SUBMIT_WARNING,
    RepositoryOptions,
    RunOptions,
    SessionOptions,
)

_INTERNAL = frozenset({ANCESTORS, AUTOMATIC_REVIEW, CHANGE, DELEGATED, INHERITED_HOSTS, NEEDS_RELEASE, REWOUND_TO})
_INTERNAL_TO_RUNS = frozenset({PENDING_SETTINGS, SUBMIT_WARNING})


def session_option_fields(options: SessionOptions) -> SessionOptions:
    """Omit internal options, decode the repository, and mask the variables and headers of MCP servers."""
    if not _INTERNAL.isdisjoint(options):
        options = cast(SessionOptions, {name: value for name, value in options.items() if name not in _INTERNAL})
    if isinstance(repository := options.get("repository"), dict):
        options = {**options, "repository": cast(RepositoryOptions, decode_repository(repository))}
    if "mcp_servers" not in options:
        return options
    servers = {name: server.copy() for name, server in options["mcp_servers"].items()}
    for server in servers.values():
        for key in ("env", "headers"):
            if key in server:
                server[key] = dict.fromkeys(server[key], "***")
    return {**options, "mcp_servers": servers}


def run_option_fields(options: RunOptions) -> RunOptions:
    """Omit internal options and the content of attachments."""
    if not _INTERNAL_TO_RUNS.isdisjoint(options):
        options = cast(RunOptions, {name: value for name, value in options.items() if name not in _INTERNAL_TO_RUNS})
    if "attachments" not in options:
        return options
    return {**options, "attachments": [{"name": each["name"]} for each in options["attachments"]]}


def parse_structured_output(run: Run) -> Any:
    """Return the reply of a completed run with an output schema as JSON data, or else None."""
    if "output_schema" not in run.options or run.status is not RunStatus.COMPLETED:
        return None
    try:
        return json.loads(run.result or "")
    except (ValueError, RecursionError):  # A worker of an earlier release ignores the schema.
        return None
