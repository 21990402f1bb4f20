"""Protect the files and memory of OAH processes from untrusted agents."""

import contextlib
import os
import sys
from pathlib import Path

from oah.adapters.agents.host_client.hardening import make_undumpable
from oah.adapters.system.secrets import pop_env_secrets
from oah.settings import Settings

TRAVERSE_ONLY_MODE = 0o711
"""Directory mode that lets other users traverse a directory but not list it."""


def secure_data_dir(settings: Settings) -> None:
    """Set a private umask and restrict the data directory to mode 0700.

    If agents run as another user, the mode is 0711 so that they can reach their home and scratch directories.
    """
    os.umask(0o077)
    settings.data_dir.mkdir(parents=True, exist_ok=True)
    mode = 0o700 if settings.worker.agent_uid is None else TRAVERSE_ONLY_MODE
    # A directory owned by another user, such as a mounted volume, is left unchanged. `oah doctor` reports it.
    with contextlib.suppress(PermissionError):
        settings.data_dir.chmod(mode)
    if settings.data_dir.name == ".oah":
        # The directory may be inside a repository, where an agent's `git add -A` would commit the admin key.
        with contextlib.suppress(OSError), (settings.data_dir / ".gitignore").open("x", encoding="ascii") as file:
            file.write("/*\n")
            os.fchmod(file.fileno(), 0o644)  # git may run as the agents' user


SECRET_ENV_VARS = (
    "OAH_DATABASE_URL",
    "OAH_REDIS_URL",
    "OAH_JOBS_REDIS_URL",
    "OAH_BUS__URL",
    "OAH_API_KEY",
    "OAH_SECRETS_KEY",
)
"""Variables that hold credentials. They are removed once read so that child processes do not inherit them."""


def forget_secrets() -> dict[str, str]:
    """Remove secrets from the environment and return those intended for agents.

    Call after loading settings. The initial environment stays visible in /proc until `harden_worker` is called.
    """
    for name in SECRET_ENV_VARS:
        os.environ.pop(name, None)
    return pop_env_secrets(os.environ)


def hide_process() -> None:
    """Disable core dumps and deny other processes access to this process through /proc."""
    if sys.platform == "linux":
        make_undumpable()


def harden_worker(settings: Settings, directory: Path) -> None:
    """Hide a worker's process from its agents.

    If agents run as another user, also let them traverse the homes directory and the worker's own `directory`.
    """
    hide_process()
    if settings.worker.agent_uid is None:
        return
    homes = settings.data_dir / "homes"
    homes.mkdir(exist_ok=True)
    for folder in (homes, directory.parent, directory):
        folder.chmod(TRAVERSE_ONLY_MODE)
