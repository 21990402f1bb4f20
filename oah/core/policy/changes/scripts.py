"""Decide which files an attempt of a change's script starts from.

A script has no memory, so it must never see its own earlier edits or those of a script that was cut short.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Progress = Literal["running", "ended", "checked"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptPass:
    """The latest execution of a script in a clone.

    Attributes:
        script: A digest of the script.
        published_commit: The session's last published commit when the script began.
        ignored: The paths that git ignored at that time.
    """

    run_id: str
    script: str
    progress: Progress = "running"
    published_commit: str | None = None
    ignored: tuple[str, ...] = ()


def plan_attempt(last: ScriptPass | None, current: ScriptPass) -> Literal["build", "rewind", "skip"]:
    """Choose between building on the files, undoing the last pass first, and not running the script again."""
    if last is None:
        return "build"
    if last.progress == "running":
        return "rewind"
    is_same_run = last.run_id == current.run_id
    if last.published_commit != current.published_commit:
        return "skip" if is_same_run else "build"
    repeats_failed_check = last.progress == "ended" and last.script == current.script
    return "rewind" if is_same_run or repeats_failed_check else "build"
