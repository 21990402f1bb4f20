"""Decide whether a session is in plan mode, in which its program changes nothing until a plan is approved.

Plan mode is the only mode that outlasts a process. Any other may be looser than the session's permission level.
"""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Planning:
    """A session's latest period in plan mode.

    Attributes:
        level: The session's permission level at that time, or an empty text if it had none.
        began: The run that entered plan mode.
        ended: The run whose plan was approved, if any.
    """

    level: str
    began: str
    ended: str = ""


def is_planning(latest: Planning | None, level: str, run_id: str, is_voided: Callable[[str], bool]) -> bool:
    """Return whether a run starts or continues in plan mode.

    At the permission level `plan`, a plan's approval lasts until its run ends. At other levels, only the model enters
    plan mode, and an approval or a change of level ends the mode.

    `is_voided` tells whether a run was rolled back. At those other levels, such a run counts as having neither entered
    nor ended plan mode.
    """
    if latest is None or latest.level != level:
        return level == "plan"
    if level == "plan":
        return latest.ended != run_id
    return (not latest.ended or is_voided(latest.ended)) and not is_voided(latest.began)
