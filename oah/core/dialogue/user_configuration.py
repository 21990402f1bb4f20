"""Divide a user's own agent settings into those that always apply and those that can approve a call.

Every entry passes unless OAH must own it. An entry's name decides whether it can approve, so that the new entries of a
later version need no change here.
"""

import json
import posixpath
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from oah.core.dialogue.launch import merge_config
from oah.core.dialogue.protocol.fields import Json, get_object, get_text
from oah.core.model.sessions.user_configuration import SESSION_DIRECTORY

OWN_MODE = "own"
"""Stands for the mode that a program chooses itself, from the user's and the project's settings."""

_APPROVING = re.compile(
    r"permission|approv|sandbox|hook|plugin|marketplace|trust|^allow|dangerous|guardian|network|auto_?(mode|review)"
    r"|^enable.*mcp|^(agents?|apps|web_search)$",
    re.IGNORECASE,
)
_OWNED_JSON = re.compile(r"\$schema|env|cleanupPeriodDays|forceLogin\w+|(aws|gcp)[A-Z]\w+|\w+Helper")
"""Matches the entries of a user's `settings.json` that the agent does not inherit.

Variables and the provider are passed by their own rules. The program's clean-up would delete the session's
conversation.
"""
_OWNED_TOML = re.compile(
    r"model_providers?|\w+_base_url|forced_\w+|\w+_credentials_store|otel|mcp_servers|developer_instructions"
    r"|profiles?|projects|history|sqlite_home|log_dir|memories"
)
"""Matches the entries of a user's `config.toml` that the agent does not inherit.

They include the provider and the places of the program's state. The program would otherwise rewrite the user's memories
from one session's state.
"""
_MODES = ("acceptEdits", "auto", "bypassPermissions", "dontAsk", "plan")
_MAX_PROJECT_NAME = 200
_TRUST = re.compile(r"trust|approv|^allowed|^(en|dis)able.*mcp", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class DividedSettings:
    """The entries of a user's settings file, divided by whether they can approve a tool call.

    `mode` is the permission mode that the file names.
    """

    harmless: dict[str, Any]
    approving: dict[str, Any]
    mode: str


def divide_json_settings(settings: Json, *, root: str, project: str | None, endpoint: str) -> DividedSettings:
    """Divide the entries of a `settings.json` into harmless ones and those that can approve a tool call.

    `root` is the file's directory. The result also points the program at its own memory directory for the `project`.
    """
    entries = {name: value for name, value in settings.items() if not _OWNED_JSON.fullmatch(name)}
    if endpoint in get_object(settings, "env"):  # The model follows its provider, which the session may not use.
        entries.pop("model", None)
    if entries.get("disableAllHooks"):  # OAH turns hooks on for its own.
        entries.pop("hooks", None)
    if "permissions" in entries:  # The restrictions pass to every agent, whichever environment it has.
        permissions = get_object(entries, "permissions").items()
        entries["permissions"] = {name: value for name, value in permissions if name not in ("deny", "ask")}
    harmless, approving = _divide(entries)
    name = re.sub(r"[^a-zA-Z0-9]", "-", project or "")
    if 0 < len(name) <= _MAX_PROJECT_NAME and (project or "").isascii():
        harmless.setdefault("autoMemoryDirectory", f"{root}/projects/{name}/memory")
    elif "autoMemoryDirectory" not in harmless:  # The model must not promise a memory that nobody will read.
        harmless["autoMemoryEnabled"] = False
    mode = get_text(settings, "permissions", "defaultMode")
    return DividedSettings(harmless=harmless, approving=approving, mode=mode if mode in _MODES else "default")


def divide_toml_settings(config: Json, *, root: str, servers: Collection[str]) -> DividedSettings:
    """Divide the entries of a `config.toml` into harmless ones and those that can approve a tool call.

    `root` is the file's directory. The result includes the file's selected profile and the named MCP `servers`.
    """
    config = json.loads(json.dumps(config, default=str))  # TOML also has dates.
    config = merge_config(config, get_object(config, "profiles", get_text(config, "profile")))
    entries = {
        name: posixpath.join(root, value) if _is_relative_file(name, value) else value
        for name, value in config.items()
        if not _OWNED_TOML.fullmatch(name)
    }
    if get_text(config, "model_provider") not in ("", "openai"):
        entries.pop("model", None)
    features = {name: value for name, value in get_object(entries, "features").items() if name != "memories"}
    entries.pop("features", None)
    harmless, approving = _divide(entries)
    for part, selected in zip((harmless, approving), _divide(features), strict=True):
        part.update({"features": selected} if selected else {})
    if state := get_object(approving, "hooks", "state"):
        moved = {_move_hook(key, root): value for key, value in state.items()}
        approving["hooks"] = {**approving["hooks"], "state": moved}
    if servers:
        approving["mcp_servers"] = {name: get_object(config, "mcp_servers", name) for name in sorted(servers)}
    return DividedSettings(harmless=harmless, approving=approving, mode=OWN_MODE)


def _divide(entries: Json) -> tuple[dict[str, Any], dict[str, Any]]:
    approving = {name: value for name, value in entries.items() if _APPROVING.search(name)}
    return {name: value for name, value in entries.items() if name not in approving}, approving


def _is_relative_file(name: str, value: object) -> bool:
    return name.endswith(("_file", "_json")) and isinstance(value, str) and not value.startswith("~")


def _move_hook(key: str, root: str) -> str:
    """Return the key under which the session's program looks up whether the user trusts a hook."""
    is_users = key.startswith((f"{root}/hooks.json:", f"{root}/config.toml:"))
    return SESSION_DIRECTORY + key.removeprefix(root) if is_users else key


def select_trust(projects: Json, paths: Sequence[str]) -> dict[str, Any]:
    """Return what the user has decided about the `paths` and the directories above them, from a table of projects."""
    return {
        project: {name: value for name, value in get_object(entry).items() if _TRUST.search(name)}
        for project, entry in projects.items()
        if any(f"{path}/".startswith(project.rstrip("/") + "/") for path in paths)
    }


def is_distrusted(projects: Json, paths: Sequence[str]) -> bool:
    """Return whether the first of the `paths` that has an entry among a `config.toml`'s projects is untrusted."""
    levels = (get_text(projects, path, "trust_level") for path in paths)
    return next(filter(None, levels), "") == "untrusted"


def remove_overridden(settings: Json, project: Json) -> dict[str, Any]:
    """Return the user's `settings` without the entries that the `project` settings override.

    The program gives the settings that OAH passes priority over the project's. The user's entries would otherwise win.
    """
    kept = {}
    for name, value in settings.items():
        if isinstance(value, Mapping) and isinstance(project.get(name), Mapping):
            kept[name] = remove_overridden(value, project[name])
        elif name not in project or isinstance(value, list):  # The program joins lists.
            kept[name] = value
    return kept


def add_beneath(config: Json, settings: Json, directory: str) -> dict[str, Any]:
    """Merge the user's `settings` into OAH's `config`, whose values take precedence.

    `directory` is the program's own directory in the session's home. It replaces `SESSION_DIRECTORY` in the keys.
    """
    merged = dict(config)
    for template, value in settings.items():
        name = template.replace(SESSION_DIRECTORY, directory)
        if isinstance(value, Mapping) and isinstance(merged.get(name, {}), Mapping):
            merged[name] = add_beneath(merged.get(name, {}), value, directory)
        elif isinstance(value, list) and isinstance(merged.get(name), list):
            merged[name] = [*merged[name], *value]
        else:
            merged.setdefault(name, value)
    return merged
