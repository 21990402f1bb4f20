"""Name lock files, and write the texts with which an agent changes a repository's dependencies."""

import posixpath
import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

_LOCK_NAMES = (
    *("uv.lock", "poetry.lock", "pdm.lock", "Pipfile.lock", "pylock.toml"),
    *("package-lock.json", "npm-shrinkwrap.json", "pnpm-lock.yaml", "yarn.lock", "bun.lock"),
    *("Cargo.lock", "go.sum", "Gemfile.lock", "composer.lock"),
)
_PINNING_NAMES = (*_LOCK_NAMES, "pylock.*.toml", "requirements*.txt", "requirements*.lock", "deno.lock")
"""The files in which a package manager may record the address of its registry."""
LOOPBACK_ADDRESS = r"(127\.0\.0\.1|localhost)(:|%3A|\+)([0-9]+)"
"""The proxy's address as package managers spell it. grep and Python read this expression alike."""


def list_dependency_globs(setup_inputs: Sequence[str]) -> list[str]:
    """Return the globs of the files that record dependencies: a setup's inputs, and the usual lock files."""
    return [*setup_inputs, *(f"**/{name}" for name in _LOCK_NAMES)]


def list_pinning_globs(setup_inputs: Sequence[str]) -> list[str]:
    """Return the globs of the files that must not be published with the proxy's address."""
    return [*setup_inputs, *(f"**/{name}" for name in _PINNING_NAMES)]


def find_proxy_address(path: str, added: Iterable[str], *, proxy: str, user_values: Iterable[str]) -> str | None:
    """Return the first address in `added` that may belong to a worker's proxy, or None.

    `added` has the loopback addresses that the session has added to the file `path`. An address with the port of the
    current `proxy` always counts.

    The session may have run on another worker, whose proxy had another port. In a lock file, any other port therefore
    counts too, unless the user's variables (`user_values`) name it. In other files, such a port may belong to a
    development server.
    """
    own_port = proxy.rpartition(":")[2]
    is_lock = any(fnmatchcase(posixpath.basename(path), name) for name in _PINNING_NAMES)
    user_ports = {*_list_ports(value) for value in user_values}
    for address in added:
        if any(port == own_port or (is_lock and port not in user_ports) for port in _list_ports(address)):
            return address
    return None


def _list_ports(text: str) -> list[str]:
    return [found[3] for found in re.finditer(LOOPBACK_ADDRESS, text, re.IGNORECASE)]


def describe_inputs(setup_inputs: Sequence[str]) -> str:
    """Tell an agent whose network is closed how it gets a new dependency."""
    return (
        f"To change dependencies, edit {', '.join(setup_inputs)} and end your turn. OAH then repeats the setup,"
        " which may reach further hosts, and commits the lock files that it updates."
    )


def setup_fix_prompt(failure: str) -> str:
    """Ask the agent to repair a setup that has failed after a change of its inputs."""
    return (
        f"You changed an input of the project's setup, so OAH repeated it:\n\n```\n{failure}\n```\n\nFix the cause,"
        " for example by updating the lock file. If you cannot, undo your change of the inputs and say why."
    )


def proxy_fix_prompt(failure: str) -> str:
    """Ask the agent to remove the proxy's address from a lock file."""
    return f"Your work could not be published: {failure}. Replace it with the registry's own address."
