"""Decide which files an attempt of a change's script starts from.

A script has no memory, so it must never see its own earlier edits or those of a script that was cut short.
"""

from dataclasses import dataclass
from typing import Literal

from oah.core.model.changes.change import read_change_link
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.errors import OahError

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


def is_sure_to_repeat(run: Run, session: Session) -> bool:
    """Return whether a run's input is a change's script that the session's record does not show as ended and pushed.

    For any other script, only the clone knows whether the push had this run's result.
    """
    mark, checkout = read_change_link(session), session.checkout
    if mark is None or not mark.is_script or run.options.get("publish", {}).get("skip_agent"):
        return False
    if checkout is None or checkout.published_commit is None or checkout.finished_turn is None:
        return True
    return checkout.finished_turn.run_id != run.id


def refuse_continuation[E: OahError](run: Run, kind: type[E]) -> E:
    """Build the error for a script that was asked to continue, and would repeat its effects instead."""
    return kind(
        f"run {run.id} cannot continue, because its script would run again from its start",
        code="cannot_continue",
        hint="check its effects outside the repository, and then requeue it without `--start continue`",
    )
