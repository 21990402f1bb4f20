"""Find a program's records if its session sets `HOME`, an XDG directory or the program's own variable.

A profile gives their paths relative to the home, but the program resolves them from its own environment.
The worker reads, repairs and deletes records outside the sandbox, so it must not follow a session to hidden paths.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from oah.adapters.agents.host.sandbox import session_roots
from oah.core.dialogue.transcripts.resume_rules import REF_PLACEHOLDER
from oah.core.policy.isolation.sandbox import is_within
from oah.errors import AgentError
from oah.files.confined import ConfinedFile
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


def add_locations(spec: AgentSpec, sandbox: Sandbox | None) -> AgentSpec:
    """Set `may_access` and `moved_directories`. A program that is not isolated can reach every directory itself."""
    if sandbox is not None:
        spec = replace(spec, may_access=_build_access_check(spec, sandbox))
    return replace(spec, moved_directories=_find_moved_directories(spec))


def locate_records(spec: AgentSpec, pattern: str, root: tuple[str, str]) -> tuple[Path, str]:
    """Return the directory in which to look for a profile's path pattern, and the pattern below that directory.

    `root` has the program's own variable, which comes first, and the directory that it moves. Records in the session's
    home are next, because a profile can direct its program there with `{home}`.
    """
    home = Path(spec.home)
    variable, default = root
    if os.path.isabs(chosen := spec.env.get(variable, "")) and pattern.startswith(f"{default}/"):
        return (Path(chosen), pattern.removeprefix(f"{default}/")) if spec.may_access(chosen) else (home, pattern)
    for prefix, directory in spec.moved_directories.items():
        if pattern and pattern.startswith(prefix) and _is_in_place(directory) and not _has_match(home, pattern):
            return Path(directory), pattern.removeprefix(prefix)
    return home, pattern


def confine_record(spec: AgentSpec, directory: Path, name: str) -> ConfinedFile:
    """Return a file below a result of `locate_records`. Each use is checked, as the directory may become a link."""
    may_access = None if str(directory) == spec.home else spec.may_access
    return ConfinedFile(directory, name, spec.uid, spec.gid, may_access)


def _build_access_check(spec: AgentSpec, sandbox: Sandbox) -> Callable[[str], bool]:
    # Of the directories that a session could choose as its `cwd`, its sandbox shows only the chosen one.
    chosen = None
    with suppress(AgentError, OSError, ValueError):
        chosen = sandbox.authorize_session(spec.cwd, spec.workspace_id, spec.session_id, spec.options)

    def may_access(path: str) -> bool:
        try:
            resolved = session_roots.resolve(path)
            if not any(is_within(resolved, session_roots.resolve(own)) for own in (spec.home, spec.tmp) if own):
                needed = sandbox.authorize_cwd(resolved, spec.workspace_id, spec.session_id)
                return needed == chosen or needed.name == spec.session_id or not sandbox.hides(needed)
        except AgentError:
            return sandbox.confinement(()) is None
        except (OSError, ValueError):
            return False
        return True

    return may_access


def _find_moved_directories(spec: AgentSpec) -> dict[str, str]:
    if spec.user is not None:  # The program's own variable then points into the session's home.
        return {}
    moved = {}
    for variable, prefix in _PREFIXES.items():
        if os.path.isabs(value := spec.env.get(variable, "")) and spec.may_access(value):
            with suppress(ValueError):
                moved[prefix] = session_roots.resolve(value)
    return moved


def _is_in_place(directory: str) -> bool:
    """Return False if the agent has replaced a part of the path with a link."""
    return session_roots.resolve(directory) == directory


def _has_match(directory: Path, pattern: str) -> bool:
    with suppress(OSError):
        return any(directory.glob(pattern.replace(REF_PLACEHOLDER, "*")))
    return False
