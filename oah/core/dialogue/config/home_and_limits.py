"""Parse the home directory, worktree and resource limit tables of a profile.

`[home]`: `mode` is `local`, `archived` or `shared` (see `HomeMode`) and defaults to the deployment's setting. `exclude`
lists globs to leave out of archives.

`[worktree]`: sessions without a working directory get a git worktree of `repo`, starting at `ref`.

`[limits]`: setrlimit values for each process. The keys are `open_files`, `processes` (per user), `memory_bytes`
(address space), `file_bytes` (per file), `cpu_seconds` and `core_bytes`. Core dumps are disabled by default; other
limits are inherited from the worker.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from oah.core.model.home import HomeMode, HomeRules, is_valid_git_ref, worktree_from_dict
from oah.errors import InvalidRequest

LIMITS = ("open_files", "processes", "memory_bytes", "file_bytes", "cpu_seconds", "core_bytes")


def parse_home_rules(table: Mapping[str, Any], default: HomeMode) -> HomeRules:
    """Build the home rules from the tables of a validated profile."""
    section, resume = table.get("home", {}), table.get("resume", {})
    return HomeRules(
        mode=HomeMode(section.get("mode", default)),
        exclude=tuple(section.get("exclude", ())),
        same_cwd=bool(resume) and not resume.get("any_cwd", False),
        worktree=worktree_from_dict(table.get("worktree")),
    )


def parse_resource_limits(table: Mapping[str, Any]) -> dict[str, int]:
    """Return the profile's resource limits by name."""
    return {"core_bytes": 0, **table.get("limits", {})}


def validate_home_and_limits(table: Mapping[str, Any], *, source: str) -> None:
    """Validate the `[home]`, `[worktree]` and `[limits]` tables.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file and key.
    """
    section = table.get("home", {})
    unknown = sorted(set(section) - {"mode", "exclude"})
    if unknown:
        raise _invalid(source, f"unknown key 'home.{unknown[0]}'")
    mode, exclude = section.get("mode", HomeMode.LOCAL), section.get("exclude", [])
    if mode not in set(HomeMode):
        raise _invalid(source, f"home.mode {mode!r}: one of {', '.join(HomeMode)}")
    if not isinstance(exclude, list) or not all(isinstance(each, str) for each in exclude):
        raise _invalid(source, "home.exclude must be a list of strings")
    _check_worktree(table.get("worktree"), source)
    for name, value in table.get("limits", {}).items():
        if name not in LIMITS:
            raise _invalid(source, f"unknown key 'limits.{name}'")
        if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**62:
            raise _invalid(source, f"limits.{name} must be a whole number")


def _check_worktree(section: object, source: str) -> None:
    if section is None:
        return
    if not isinstance(section, Mapping) or not set(section) <= {"repo", "ref"}:
        raise _invalid(source, "worktree must be a table of repo and ref")
    repo, ref = section.get("repo"), section.get("ref", "HEAD")
    if not isinstance(repo, str) or not repo.startswith("/") or "\0" in repo:
        raise _invalid(source, "worktree.repo must be an absolute path")
    if not isinstance(ref, str) or not is_valid_git_ref(ref):
        raise _invalid(source, "worktree.ref must name a branch, tag or commit")


def _invalid(source: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
