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
from typing import Annotated, Any

from pydantic import Field, field_validator

from oah.core.model.home import HomeMode, HomeRules, is_valid_git_ref, worktree_from_dict
from oah.core.parsing.validation import Schema

_Limit = Annotated[int, Field(ge=0, lt=2**62, description="a whole number, 0 or more")]


class HomeTable(Schema):
    """The `[home]` table."""

    mode: HomeMode = Field(default=HomeMode.LOCAL, strict=False, description=f"one of {', '.join(HomeMode)}")
    exclude: list[str] = Field(default=[], description="a list of strings")


class WorktreeTable(Schema):
    """The `[worktree]` table."""

    repo: str = Field(pattern=r"^/[^\x00]*$", description="an absolute path")
    ref: str = Field(default="HEAD", description="a string")

    @field_validator("ref")
    @classmethod
    def _check_ref(cls, ref: str) -> str:
        if not is_valid_git_ref(ref):
            raise ValueError("expected a branch, tag or commit")
        return ref


class LimitsTable(Schema):
    """The `[limits]` table. Only the keys that a profile sets are applied; see `parse_resource_limits`."""

    open_files: _Limit = 0
    processes: _Limit = 0
    memory_bytes: _Limit = 0
    file_bytes: _Limit = 0
    cpu_seconds: _Limit = 0
    core_bytes: _Limit = 0


def parse_home_rules(table: Mapping[str, Any], default: HomeMode) -> HomeRules:
    """Build the home rules from the tables of a validated profile."""
    section, resume = table.get("home", {}), table.get("resume", {})
    moves = resume or table.get("acp", {})
    return HomeRules(
        mode=HomeMode(section.get("mode", default)),
        exclude=tuple(section.get("exclude", ())),
        relocate=tuple(moves.get("relocate", ())),
        rebuilt=tuple(moves.get("rebuilt", ())),
        same_cwd=bool(resume) and not resume.get("any_cwd", False),
        worktree=worktree_from_dict(table.get("worktree")),
    )


def parse_resource_limits(table: Mapping[str, Any]) -> dict[str, int]:
    """Return the profile's resource limits by name."""
    return {"core_bytes": 0, **table.get("limits", {})}
