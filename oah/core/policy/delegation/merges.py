"""Decide which part of a child's change a lead may apply."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

from oah.core.parsing.patch import FilePatch

_SHARED_SETTINGS = (".agents", ".mcp.json")


def needs_approval(file: FilePatch, directory: str, agent_files: Sequence[str]) -> bool:
    """Return whether a change exceeds the permission to edit the lead's `directory`.

    A program protects its own settings, which can run commands. A child with another program does not protect them.
    """
    settings = [each.casefold() for each in (*_SHARED_SETTINGS, *agent_files) if not each.endswith(".md")]
    paths = [f"/{path}/" for path in (file.path, file.old_path) if path]
    is_outside = bool(directory) and not all(path.startswith(f"/{directory}/") for path in paths)
    return is_outside or any(fnmatchcase(path.casefold(), f"*/{each}/*") for path in paths for each in settings)
