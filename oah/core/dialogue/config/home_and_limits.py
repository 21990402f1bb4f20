"""Parse the home directory, worktree and resource limit tables of a profile."""

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import Field, field_validator

from oah.core.model.storage.home import HomeMode, HomeRules, is_valid_git_ref, worktree_from_dict
from oah.core.parsing.validation import Schema

_Limit = Annotated[int, Field(ge=0, lt=2**62, description="a whole number, 0 or more")]


class HomeTable(Schema):
    """The session's [home](../explanation/homes.md)."""

    mode: HomeMode = Field(default=HomeMode.LOCAL, strict=False, description=f"one of {', '.join(HomeMode)}")
    """If unset, the deployment's setting applies."""
    exclude: list[str] = Field(default=[], description="a list of strings")
    """Globs to leave out of archives."""


class WorktreeTable(Schema):
    """A git worktree for sessions without a directory."""

    repo: str = Field(pattern=r"^/[^\x00]*$", description="an absolute path")
    """The repository."""
    ref: str = Field(default="HEAD", description="a string")
    """The git ref from which the worktree starts."""

    @field_validator("ref")
    @classmethod
    def _check_ref(cls, ref: str) -> str:
        if not is_valid_git_ref(ref):
            raise ValueError("expected a branch, tag or commit")
        return ref


class LimitsTable(Schema):
    """Limits for each process. Unset ones are the worker's."""

    open_files: _Limit = 0
    """Open file descriptors."""
    processes: _Limit = 0
    """Processes per user."""
    memory_bytes: _Limit = 0
    """Address space."""
    file_bytes: _Limit = 0
    """Size of one file."""
    cpu_seconds: _Limit = 0
    """CPU time."""
    core_bytes: _Limit = 0
    """Core dumps are off by default."""


def parse_home_rules(table: Mapping[str, Any], default: HomeMode, *, movable: bool = False) -> HomeRules:
    """Build the home rules from a validated profile's tables.

    `default` is the home mode for a profile that sets none. `movable` lets another host restore a session's checkpoint.
    It applies only if the profile sets no mode and its agent can continue an interrupted turn.
    """
    section, resume = table.get("home", {}), table.get("resume", {})
    moves = resume or table.get("acp", {})
    transcript = moves.get("transcript", "") if moves.get("continues") else ""
    database = table.get("signals", {}).get("database")
    records = (moves.get("record"), moves.get("transcript"), database and f"{database}*", *moves.get("relocate", ()))
    return HomeRules(
        mode=HomeMode(section.get("mode", default)),
        exclude=tuple(section.get("exclude", ())),
        relocate=tuple(moves.get("relocate", ())),
        rebuilt=tuple(moves.get("rebuilt", ())),
        same_cwd=bool(resume) and not resume.get("any_cwd", False),
        worktree=worktree_from_dict(table.get("worktree")),
        conversation=tuple(_to_glob(each) for each in records if each),
        transcripts=(_to_glob(transcript),) if transcript else (),
        movable=movable and bool(transcript) and "mode" not in section,
    )


def _to_glob(record: str) -> str:
    return record.replace("{ref}", "*").replace("**/", "*")


def parse_resource_limits(table: Mapping[str, Any]) -> dict[str, int]:
    """Return the profile's resource limits by name."""
    return {"core_bytes": 0, **table.get("limits", {})}
