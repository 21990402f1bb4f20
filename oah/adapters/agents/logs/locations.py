"""Find a program's records if its session sets `HOME` or an XDG directory.

A profile gives their paths relative to the home, but the program resolves them from its own environment.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from oah.adapters.agents.host.sandbox import session_roots
from oah.core.dialogue.transcripts.resume_rules import REF_PLACEHOLDER
from oah.errors import AgentError
from oah.ports.agent import AgentSpec
from oah.ports.sandbox import Sandbox

_PREFIXES = {
    "XDG_CONFIG_HOME": ".config/",
    "XDG_DATA_HOME": ".local/share/",
    "XDG_STATE_HOME": ".local/state/",
    "XDG_CACHE_HOME": ".cache/",
    "HOME": "",
}
"""The part of the home that each variable moves, in order of precedence."""


def find_moved_directories(spec: AgentSpec, sandbox: Sandbox | None) -> dict[str, str]:
    """Return the value for `AgentSpec.moved_directories`. It omits directories of OAH and of other workspaces."""
    if spec.user is not None:  # The program's own variable then points into the session's home.
        return {}
    moved = {}
    for variable, prefix in _PREFIXES.items():
        if os.path.isabs(value := spec.env.get(variable, "")):
            with suppress(AgentError, ValueError):
                directory = session_roots.resolve(value)
                if sandbox is not None:
                    sandbox.authorize_cwd(directory, spec.workspace_id, spec.session_id)
                moved[prefix] = directory
    return moved


def locate_records(spec: AgentSpec, pattern: str) -> tuple[Path, str]:
    """Return the directory in which to look for a profile's path pattern, and the pattern below that directory.

    Records in the session's home come first, because a profile can direct its program there with `{home}`.
    """
    home = Path(spec.home)
    for prefix, directory in spec.moved_directories.items():
        if pattern and pattern.startswith(prefix) and _is_in_place(directory) and not _has_match(home, pattern):
            return Path(directory), pattern.removeprefix(prefix)
    return home, pattern


def _is_in_place(directory: str) -> bool:
    """Return False if the agent has replaced a part of the path with a link."""
    return session_roots.resolve(directory) == directory


def _has_match(directory: Path, pattern: str) -> bool:
    with suppress(OSError):
        return any(directory.glob(pattern.replace(REF_PLACEHOLDER, "*")))
    return False
