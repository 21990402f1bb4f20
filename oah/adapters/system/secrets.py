"""Read a worker's secrets from `OAH_SECRET_<NAME>` variables or from a mounted directory.

Files are read on each lookup, so a rotated secret applies to the next agent that starts.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping
from pathlib import Path

from oah.core.model.ids import WorkspaceId
from oah.core.model.session import is_secret_name

PREFIX = "OAH_SECRET_"
MAX_BYTES = 64 * 1024


class WorkerSecrets:
    """`Secrets` implementation that tries the file `<workspace>/NAME`, then the file `NAME`, then the environment."""

    def __init__(self, directory: Path | None = None, told: Mapping[str, str] | None = None) -> None:
        self._directory = directory
        self._env_secrets = dict(told or {})

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """See ports.secrets.Secrets."""
        if not is_secret_name(name) or not is_secret_name(workspace_id):
            return None
        if self._directory is not None:
            for path in (self._directory / workspace_id / name, self._directory / name):
                found = _read(path)
                if found is not None:
                    return found
        return self._env_secrets.get(name)


def pop_env_secrets(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Remove the secrets from the environment and return them, so that child processes do not inherit them."""
    names = [name for name in environment if name.startswith(PREFIX) and len(name) > len(PREFIX)]
    return {name.removeprefix(PREFIX): environment.pop(name) for name in names}


def _read(path: Path) -> str | None:
    """Read a secret without its trailing newline. Return None if the file is missing, unreadable or too large."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError:
        return None
    if len(data) > MAX_BYTES:
        return None
    return data.decode("utf-8", "replace").removesuffix("\n")
