"""Read a worker's secrets from `OAH_SECRET_<NAME>` variables or from a mounted directory.

Files are read on each lookup, so a rotated secret applies to the next agent that starts.
"""

import re
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from pathlib import Path

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import is_secret_name
from oah.core.parsing.text import decode_text
from oah.errors import AgentError, OahError
from oah.files import presence

PREFIX = "OAH_SECRET_"
MAX_BYTES = 64 * 1024


class WorkerSecrets:
    """Looks up the secrets that are configured on a worker. Implements `UnboundSecrets`.

    A lookup tries the file `<workspace>/NAME` in `directory`, then the file `NAME`, then `environment`. `<workspace>`
    is the workspace's ID. If the function `workspace_name` is given, the workspace's name is tried after its ID.
    """

    def __init__(
        self,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
        *,
        workspace_name: Callable[[WorkspaceId], str] | None = None,
    ) -> None:
        self._directory = directory
        self._env_secrets = {name: _strip_single_line(value) for name, value in (environment or {}).items()}
        self._workspace_name = workspace_name

    def get_secret(self, name: str, workspace_id: WorkspaceId) -> str | None:
        """See ports.secrets.Secrets. Raises AgentError if the secret exists but cannot be read."""
        if not is_secret_name(name) or not is_secret_name(workspace_id):
            return None
        if self._directory is not None:
            try:
                for path in self._find_files(self._directory, name, workspace_id):
                    if presence.is_file(path):
                        return _read(path)
            except (OSError, OahError) as error:
                # Falling back to a global secret would give the agent another account's credentials.
                raise AgentError(f"cannot read the secret {name}: {error}", code="secret_missing") from error
        return self._env_secrets.get(name)

    def _find_files(self, directory: Path, name: str, workspace_id: WorkspaceId) -> Iterator[Path]:
        yield directory / workspace_id / name
        # The lookup costs a query, so it needs a candidate. Kubernetes mounts have a `..data` directory.
        if self._workspace_name is not None and any(_may_have(each, name) for each in directory.glob("[!.]*/")):
            workspace = self._workspace_name(workspace_id)
            could_be_another_id = workspace == DEFAULT_WORKSPACE or re.fullmatch(r"ws_\w{26}", workspace)
            if is_secret_name(workspace) and not could_be_another_id:
                yield directory / workspace / name
        yield directory / name


def _may_have(directory: Path, name: str) -> bool:
    try:
        return presence.exists(directory / name)
    except OSError:
        return True


def pop_env_secrets(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Remove the secrets from the environment and return them, so that child processes do not inherit them."""
    names = [name for name in environment if name.startswith(PREFIX) and len(name) > len(PREFIX)]
    return {name.removeprefix(PREFIX): environment.pop(name) for name in names}


def _read(path: Path) -> str | None:
    """Read a secret without its trailing newline. Return None if the file is too large."""
    with path.open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        return None
    return _strip_single_line(decode_text(data, source="the file").removesuffix("\n"))


def _strip_single_line(value: str) -> str:
    """Remove the whitespace around a token. Whitespace may matter in a longer value, such as a PEM key."""
    return value if "\n" in value.strip() else value.strip()
