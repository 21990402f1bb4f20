"""Name lock files, and write the texts with which an agent changes a repository's dependencies."""

from __future__ import annotations

from collections.abc import Sequence

_LOCK_NAMES = (
    *("uv.lock", "poetry.lock", "pdm.lock", "Pipfile.lock", "pylock.toml"),
    *("package-lock.json", "npm-shrinkwrap.json", "pnpm-lock.yaml", "yarn.lock", "bun.lock"),
    *("Cargo.lock", "go.sum", "Gemfile.lock", "composer.lock"),
)


def list_dependency_globs(setup_inputs: Sequence[str]) -> list[str]:
    """Return the globs of the files that record dependencies: a setup's inputs, and the usual lock files."""
    return [*setup_inputs, *(f"**/{name}" for name in _LOCK_NAMES)]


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
