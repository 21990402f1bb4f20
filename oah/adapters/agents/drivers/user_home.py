"""Run a program in its user's real home, while its own directory stays in the session's home.

Nothing here writes to the real home. The program's directory gets links to the user's instructions and skills.
A file that must not enter a snapshot or a fork is lent: it is in the process's scratch directory, behind a link.
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from oah.adapters.agents.host.sandbox import file_server
from oah.adapters.agents.session_files import SessionFiles, open_home
from oah.core.dialogue.launch import format_toml_file, merge_config
from oah.core.dialogue.user_configuration import add_beneath
from oah.core.model.sessions.project_config import ProjectFile
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.parsing.toml_file import read_as_json
from oah.files.confined import ConfinedFile
from oah.ports.agent import AgentSpec

_LIST = ".oah-links"
"""The file that lists the links which the last start made, so that the next start or a fork can remove them."""
_OWN_RULES = "rules/oah-own.rules"
_PROJECT_RULES = "rules/oah-project.rules"
_KEPT = ".oah-kept"
"""The directory that holds the session's own files while the user's files take their place."""
_LENT = "lent"
_MAX_FILE_BYTES = 4 << 20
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
        entry(_PROJECT_RULES).remove()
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


def lend_own_settings(session: SessionFiles, layout: SettingsLayout) -> None:
    """Give the program the user's settings and decisions about trust as its user-level files. Raises OSError."""
    spec = session.spec
    if (own := spec.own_permissions) is None:
        return
    settings = add_beneath({}, own.settings, f"{spec.home}/{layout.directory}")
    projects = {"projects": dict(own.projects)}
    if layout.format == "prefix_rules":
        files = _format_settings(session, layout, settings | projects)
    else:
        state = ProjectFile(json.dumps(projects).encode())
        files = {**_format_settings(session, layout, settings), f"{layout.directory}.json": state}
    _lend(session, layout, files)


def lend_trusted_config(session: SessionFiles, layout: SettingsLayout) -> None:
    """Give the program the trusted branch's settings, rules and skills as its user-level files. Raises OSError."""
    config = session.spec.trusted_config
    if config.rules:  # The program would skip a link.
        _locate(session.spec, layout, _PROJECT_RULES).replace(config.rules.encode())
    if files := {**config.files, **(_format_settings(session, layout, config.settings) if config.settings else {})}:
        _lend(session, layout, files)


def _format_settings(
    session: SessionFiles, layout: SettingsLayout, entries: Mapping[str, Any]
) -> dict[str, ProjectFile]:
    if layout.format != "prefix_rules":
        return {"settings.json": ProjectFile(json.dumps(entries).encode())}
    return {"config.toml": ProjectFile(format_toml_file(merge_config(read_config(session, layout), entries)).encode())}


def read_config(session: SessionFiles, layout: SettingsLayout) -> dict[str, Any]:
    """Return the session's own `config.toml`, which names its provider. It may be a link to the user's."""
    with suppress(FileNotFoundError, ValueError):
        if linked := session.spec.home_links.get(f"{layout.directory}/config.toml"):
            content = session.reach("/").call(file_server.read_through_links, linked, _MAX_FILE_BYTES)
        else:
            content = _locate(session.spec, layout, "config.toml").read(_MAX_FILE_BYTES)
        return read_as_json(content.decode())
    return {}


def _lend(session: SessionFiles, layout: SettingsLayout, files: Mapping[str, ProjectFile]) -> None:
    """Write the files to the scratch directory, and link to them from the program's directory.

    The links last until the next `update_links`. A skill gets one link for its whole directory.
    """
    entry = partial(_locate, session.spec, layout)
    for name, file in files.items():
        lent = session.scratch.file(f"{_LENT}/{name}")
        lent.create(file.data, mode=0o700 if file.is_executable else 0o600)
    links = dict.fromkeys("/".join(name.split("/")[:2]) for name in files)
    entry(_LIST).replace(os.fsencode("\0".join(dict.fromkeys((*_take_list(entry(_LIST)), *links)))))
    for name in links:
        entry(name).link_to("")
        if "/" not in name:
            with suppress(FileNotFoundError):
                _move(entry(name), entry(f"{_KEPT}/{name}"))
        entry(name).link_to(str(session.scratch.root / _LENT / name))


def _move(source: ConfinedFile, target: ConfinedFile) -> None:
    target.replace(source.read(_MAX_FILE_BYTES))
    source.remove()


def _locate(spec: AgentSpec, layout: SettingsLayout, name: str) -> ConfinedFile:
    return open_home(spec).file(f"{layout.directory}/{name}")


def remove_own_rules(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Delete the copy of the user's allow rules. Once the program has read it, no snapshot or fork must get it."""
    with suppress(OSError):
        _locate(spec, layout, _OWN_RULES).remove()


def _take_list(file: ConfinedFile) -> list[str]:
    """Delete the file that lists the links, and return the links' names.

    The agent can write to this file, so names that lead out of the directory are left out.
    """
    try:
        names = os.fsdecode(file.read(_MAX_LIST_BYTES)).split("\0")
        file.remove()
    except OSError:
        return []
    return [name for name in names if not {"", ".", ".."} & set(name.split("/"))]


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
