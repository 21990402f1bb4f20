"""Run a program in its user's real home, while its own directory stays in the session's home.

Nothing here writes to the real home. The program's directory gets links to the user's instructions and skills.
A file that must not enter a snapshot or a fork is lent: it is in the process's scratch directory, behind a link.
"""

from __future__ import annotations

import json
import os
import shutil
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from oah.core.dialogue.launch import format_toml_file, merge_config
from oah.core.dialogue.user_configuration import add_beneath
from oah.core.model.sessions.project_config import ProjectFile
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.files.confined import ConfinedFile
from oah.ports.agent import AgentSpec

_LIST = ".oah-links"
"""Names the links of the last start, so that the next start or a fork can remove them."""
_OWN_RULES = "rules/oah-own.rules"
_PROJECT_RULES = "rules/oah-project.rules"
_KEPT = ".oah-kept"
"""Holds the session's own files while lent ones have their names."""
_LENT = "lent"
_MAX_FILE_BYTES = 4 << 20
_SHELL_STATE = ("shell_snapshots", "shell-snapshots")
_MAX_LIST_BYTES = 1 << 20


def update_links(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Replace the links to the user's files. A file that the agent has created is kept. Raises OSError."""
    entry = partial(_locate, spec, layout)
    for name in _take_list(entry(_LIST)):
        with suppress(NotADirectoryError):
            entry(name).link_to("")
        with suppress(OSError):
            _move(entry(f"{_KEPT}/{name}"), entry(name))
    remove_own_rules(spec, layout)
    with suppress(OSError):
        entry(_PROJECT_RULES).unlink()
    if spec.user is None:
        return
    own = spec.own_permissions
    if own and own.rules:
        with suppress(NotADirectoryError):
            entry(_OWN_RULES).replace(own.rules.encode())
    links = {**spec.user.links, **(own.links if own else {})}
    with suppress(NotADirectoryError):  # A linked directory holds the user's own files.
        entry(_LIST).replace(os.fsencode("\0".join(links)))
    for name, target in links.items():
        with suppress(NotADirectoryError):
            entry(name).link_to(target)


def lend_own_settings(spec: AgentSpec, layout: SettingsLayout, scratch: Path) -> None:
    """Give the program the user's settings and decisions about trust as its user-level files. Raises OSError."""
    if (own := spec.own_permissions) is None:
        return
    settings = add_beneath({}, own.settings, f"{spec.home}/{layout.directory}")
    projects = {"projects": dict(own.projects)}
    if layout.format == "prefix_rules":
        files = _format_settings(spec, layout, settings | projects)
    else:
        state = ProjectFile(json.dumps(projects).encode())
        files = {**_format_settings(spec, layout, settings), f"{layout.directory}.json": state}
    _lend(spec, layout, scratch, files)


def lend_trusted_config(spec: AgentSpec, layout: SettingsLayout, scratch: Path) -> None:
    """Give the program the trusted branch's settings, rules and skills as its user-level files. Raises OSError."""
    config = spec.trusted_config
    if config.rules:  # The program would skip a link.
        _locate(spec, layout, _PROJECT_RULES).replace(config.rules.encode())
    if files := {**config.files, **(_format_settings(spec, layout, config.settings) if config.settings else {})}:
        _lend(spec, layout, scratch, files)


def _format_settings(spec: AgentSpec, layout: SettingsLayout, entries: Mapping[str, Any]) -> dict[str, ProjectFile]:
    if layout.format != "prefix_rules":
        return {"settings.json": ProjectFile(json.dumps(entries).encode())}
    return {"config.toml": ProjectFile(format_toml_file(merge_config(_read_config(spec, layout), entries)).encode())}


def _read_config(spec: AgentSpec, layout: SettingsLayout) -> dict[str, Any]:
    """Return the session's own `config.toml`, which names its provider. It may be a link to the user's."""
    linked = spec.home_links.get(f"{layout.directory}/config.toml")
    with (
        suppress(FileNotFoundError, ValueError),
        open(linked, "rb") if linked else _locate(spec, layout, "config.toml").open() as file,
    ):
        return dict(json.loads(json.dumps(tomllib.loads(file.read(_MAX_FILE_BYTES).decode()), default=str)))
    return {}


def _lend(spec: AgentSpec, layout: SettingsLayout, scratch: Path, files: Mapping[str, ProjectFile]) -> None:
    """Put the files in the program's directory until the next `update_links`. A skill's directory gets one link."""
    entry = partial(_locate, spec, layout)
    for name, file in files.items():
        lent = ConfinedFile(scratch, f"{_LENT}/{name}", spec.uid, spec.gid)
        lent.create(file.data, mode=0o700 if file.is_executable else 0o600)
    links = dict.fromkeys("/".join(name.split("/")[:2]) for name in files)
    entry(_LIST).replace(os.fsencode("\0".join(dict.fromkeys((*_take_list(entry(_LIST)), *links)))))
    for name in links:
        entry(name).link_to("")
        if "/" not in name:
            with suppress(FileNotFoundError):
                _move(entry(name), entry(f"{_KEPT}/{name}"))
        entry(name).link_to(str(scratch / _LENT / name))


def _move(source: ConfinedFile, target: ConfinedFile) -> None:
    with source.open() as file:
        target.replace(file.read(_MAX_FILE_BYTES))
    source.unlink()


def _locate(spec: AgentSpec, layout: SettingsLayout, name: str) -> ConfinedFile:
    return ConfinedFile(Path(spec.home), f"{layout.directory}/{name}", spec.uid, spec.gid)


def remove_own_rules(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Delete the copy of the user's allow rules. Once the program has read it, no snapshot or fork must get it."""
    with suppress(OSError):
        _locate(spec, layout, _OWN_RULES).unlink()


def _take_list(file: ConfinedFile) -> list[str]:
    """Remove the list and return its names. The agent can write to it, so no name may leave the directory."""
    try:
        with file.open() as opened:
            names = os.fsdecode(opened.read(_MAX_LIST_BYTES)).split("\0")
        file.unlink()
    except OSError:
        return []
    return [name for name in names if not {"", ".", ".."} & set(name.split("/"))]


def remove_saved_variables(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Delete the copies of its environment that a program keeps for its shell, and leaves behind if it is killed."""
    with suppress(OSError):
        directory = os.open(Path(spec.home, layout.directory), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            for name in _SHELL_STATE:
                shutil.rmtree(name, ignore_errors=True, dir_fd=directory)
        finally:
            os.close(directory)


def build_variables(spec: AgentSpec, layout: SettingsLayout | None, worker_path: str) -> dict[str, str]:
    """Return the inherited variables. The worker's `PATH` follows the user's, so that the program is still found."""
    if spec.user is None:
        return {}
    variables = dict(spec.user.variables)
    directories = f"{variables.get('PATH', '')}:{worker_path}".split(":")
    variables["PATH"] = ":".join(dict.fromkeys(filter(None, directories)))
    # At level 0, bash takes a socket on its input for a remote login, and runs ~/.bashrc with its withheld exports.
    variables["SHLVL"] = "1"
    if layout is not None:
        variables[layout.variable] = f"{spec.home}/{layout.directory}"
    return variables
