"""Run a program in its user's real home, while its own directory stays in the session's home.

Nothing here writes to the real home. The program's directory gets links to the user's instructions and skills.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from oah.adapters.agents.confined_files import ConfinedFile
from oah.core.model.settings_layout import SettingsLayout
from oah.ports.agent import AgentSpec

_LIST = ".oah-links"
"""Names the links of the last start, so that the next start or a fork can remove them."""
_OWN_RULES = "rules/oah-own.rules"
_SHELL_STATE = ("shell_snapshots", "shell-snapshots")
_MAX_LIST_BYTES = 1 << 20


def update_links(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Replace the links to the user's files. A file that the agent has created is kept. Raises OSError."""

    def entry(name: str) -> ConfinedFile:
        return ConfinedFile(Path(spec.home), f"{layout.directory}/{name}", spec.uid, spec.gid)

    for name in _take_list(entry(_LIST)):
        with suppress(NotADirectoryError):
            entry(name).link_to("")
    remove_own_rules(spec, layout)
    if spec.user is None:
        return
    own = spec.configuration and spec.configuration.own
    if own and own.rules:
        with suppress(NotADirectoryError):
            entry(_OWN_RULES).replace(own.rules.encode())
    links = {**spec.user.links, **(own.links if own else {})}
    with suppress(NotADirectoryError):  # A linked directory holds the user's own files.
        entry(_LIST).replace(os.fsencode("\0".join(links)))
    for name, target in links.items():
        with suppress(NotADirectoryError):
            entry(name).link_to(target)


def remove_own_rules(spec: AgentSpec, layout: SettingsLayout) -> None:
    """Delete the copy of the user's allow rules. Once the program has read it, no snapshot or fork must get it."""
    with suppress(OSError):
        ConfinedFile(Path(spec.home), f"{layout.directory}/{_OWN_RULES}", spec.uid, spec.gid).unlink()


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
