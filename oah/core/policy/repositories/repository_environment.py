"""Combine a repository's file, its stored definition and the workspace's defaults, and describe the result.

A stored value always wins over the file's. The file grants nothing: it only names the repositories that it needs.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Any

from oah.core.model.repositories.environment_file import FILE_NAME, EnvironmentFile
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.repositories.dependencies import describe_inputs

STORED = "stored repository"
WATCH = "watch"
DEFAULTS = "workspace defaults"
_MAX_QUOTED_CHARACTERS = 1_000


@dataclass(frozen=True, slots=True)
class Setting:
    """One effective value. `name` is a field, or `env.NAME` for a variable."""

    name: str
    value: Any
    source: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RepositoryEnvironment:
    """The effective definition.

    Attributes:
        repository: The stored repository, completed with the file's commands and variables.
        instructions: The file's instructions, which are added to the session's own.
        settings: Every value with its source.
        warnings: The parts of the file that have no effect.
    """

    repository: GitRepository
    instructions: str
    settings: Sequence[Setting]
    warnings: Sequence[str]


def resolve_environment(
    stored: GitRepository,
    file: EnvironmentFile,
    *,
    stored_env: Mapping[str, Any],
    defaults: Mapping[str, Any],
    watch: Mapping[str, Any],
) -> RepositoryEnvironment:
    """Combine a repository's environment file with its stored settings into the effective definition.

    Args:
        stored: The stored repository.
        file: The repository's environment file.
        stored_env: The stored repository's variables. For a session, they are already merged with the variables from
            the other stored sources.
        defaults: The workspace's default session fields.
        watch: The session fields of the repository's watch.
    """
    sessions = {DEFAULTS: defaults, STORED: {"env": stored_env}, WATCH: watch}
    settings = {each.name: each for each in _list_candidates(stored, file, sessions) if _is_set(each)}
    values = {name: each.value for name, each in settings.items()}
    overridden = {*each.get("env", {}) for each in sessions.values()}
    repository = replace(
        stored,
        setup=values.get("setup"),
        setup_inputs=values.get("setup_inputs", ()),
        setup_exports=stored.setup_exports or (stored.setup is None and bool(file.setup)),
        check=values.get("check"),
        check_entries=file.check_entries if stored.check is None else (),
        variables={name: value for name, value in file.env.items() if name not in overridden},
    )
    if file.instructions:  # They are added to the stored ones.
        settings[FILE_NAME] = Setting("instructions", file.instructions, file.places.get("instructions", FILE_NAME))
    return RepositoryEnvironment(
        repository=repository,
        instructions=file.instructions or "",
        settings=list(settings.values()),
        warnings=[_describe_missing_grant(stored, file, name) for name in file.reads if name not in stored.reads],
    )


def _list_candidates(
    stored: GitRepository, file: EnvironmentFile, sessions: Mapping[str, Mapping[str, Any]]
) -> Iterator[Setting]:
    """Yield the values of all sources. A later one replaces an earlier one of the same name."""
    has_two_setups = stored.setup is not None and bool(file.setup)  # The inputs of one say nothing about the other.
    for name in ("setup", "check") if has_two_setups else ("setup", "setup_inputs", "check"):
        yield Setting(name, getattr(file, name), file.places.get(name, FILE_NAME))
    for name in ("setup", "setup_inputs", "check", "setup_hosts", "reads"):
        yield Setting(name, getattr(stored, name), STORED)
    for name, value in file.env.items():
        yield Setting(f"env.{name}", value, file.places.get(f"env.{name}", FILE_NAME))
    for source, fields in sessions.items():
        yield from (Setting(f"env.{name}", value, source) for name, value in fields.get("env", {}).items())
        hosts = fields.get("allowed_hosts")
        yield Setting("allowed_hosts", "none" if hosts == [] else hosts, source)
        yield Setting("instructions", fields.get("instructions"), source)


def _is_set(setting: Setting) -> bool:
    """Return whether a setting has a value.

    An empty text counts as one, so that a stored repository can turn the file's command off.
    """
    return setting.value not in (None, (), [])


def _describe_missing_grant(stored: GitRepository, file: EnvironmentFile, name: str) -> str:
    options = "".join(f" --read {each}" for each in dict.fromkeys((*stored.reads, *file.reads)))
    place = file.places.get("reads", FILE_NAME)
    return f"{place}: the repository {name} is not granted; to grant it, run: oah repo set {stored.name}{options}"


def choose_file_ref(definition: Mapping[str, Any], base_branch: str) -> str | None:
    """Return the git ref from which to read the environment file, or None for the default branch.

    `definition` has the stored repository's fields. A session cannot override them for this choice.
    """
    if any(fnmatchcase(base_branch, pattern) for pattern in definition.get("environment_branches", ())):
        return base_branch
    ref: str | None = definition.get("ref") or definition.get("base")
    return ref


def list_file_paths(definition: Mapping[str, Any]) -> list[str]:
    """Return the paths at which a repository's environment file may be, in order of preference."""
    return [f"{definition['directory']}/{FILE_NAME}", FILE_NAME] if "directory" in definition else [FILE_NAME]


def describe_setup_context(repository: GitRepository) -> list[object]:
    """Return what a setup's result depends on besides its command, its inputs and the session.

    This is empty for the definitions of earlier releases, so that their finished and cached setups stay valid.
    """
    context = [dict(repository.variables), repository.setup_exports, sorted(repository.reads)]
    return context if any(context) else []


def describe_situation(
    repository: GitRepository,
    *,
    has_failed_setup: bool,
    base_branch: str | None,
    hosts: Sequence[str] | None,
    other_repositories: Sequence[str],
    is_review: bool = False,
) -> str:
    """Tell the agent what is installed, what judges its work, and what it can reach."""
    lines = []
    if repository.setup and has_failed_setup:
        lines.append(f"The project's setup has failed: {_quote(repository.setup)}")
    elif repository.setup:
        variables = "are set in your shell" if repository.setup_exports else "are not set in your shell"
        lines.append(f"The project's setup has already run, and its variables {variables}: {_quote(repository.setup)}")
    if repository.check:
        for_author = "After you change files, OAH runs this check, which must pass"
        purpose = "The project's check, which you can run, is" if is_review else for_author
        lines.append(f"{purpose}: {_quote(repository.check)}")
    if base_branch:
        lines.append(f"The base branch is origin/{base_branch}.")
    if hosts is not None:
        reach = f"only these hosts: {', '.join(hosts)}" if hosts else "no host"
        lines.append(f"The network reaches {reach}. Other downloads fail, so use the installed tools.")
        if repository.setup and repository.setup_inputs and not is_review:
            lines.append(describe_inputs(repository.setup_inputs))
    if other_repositories:
        lines.append(f"Git can clone and fetch read-only copies of these repositories: {', '.join(other_repositories)}")
    return "\n".join(lines)


def _quote(command: str) -> str:
    text = command if len(command) <= _MAX_QUOTED_CHARACTERS else f"{command[:_MAX_QUOTED_CHARACTERS]} [...]"
    return f"\n```sh\n{text}\n```" if "\n" in text or "`" in text else f"`{text}`"
