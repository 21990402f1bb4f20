"""Decide when a run that waits for an approval falls asleep, and what its answer allows after it wakes.

A *sleeping* run keeps its question open, but has no process and no lease. An answer starts a new attempt.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.fleet.drain import AtDeadline
from oah.core.model.runs.question import question_from_dict
from oah.core.model.runs.run import Step
from oah.core.model.storage.checkpoint import ASLEEP_KEY, CHECKPOINT_KEY, Approval

DRAIN_DELAY = timedelta(seconds=2)
"""Wait before a run on a draining worker falls asleep, in which the program can write the call to its transcript.

It must be shorter than the four seconds after which a stopping worker withdraws the question.
"""
PRESSURE_DELAY = timedelta(seconds=10)


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepView:
    """A waiting run and its worker.

    Attributes:
        portable: Another host can restore the session.
        drain_then: The action that the drain names for unfinished runs, if any.
    """

    waited: timedelta
    portable: bool
    memory_pressure: bool = False
    draining: bool = False
    drain_then: AtDeadline | None = None


def is_due(view: SleepView, after: timedelta) -> bool:
    """Return whether a run has waited long enough for an approval to fall asleep.

    `after` is the normal delay, which a drain or memory pressure can override. If it is zero, no run sleeps.
    """
    if not after:
        return False
    if view.draining and view.drain_then is None:
        return view.waited >= DRAIN_DELAY
    if view.draining and not (view.drain_then is AtDeadline.WAIT and view.portable):
        return False
    return view.waited >= (min(after, PRESSURE_DELAY) if view.memory_pressure else after)


@dataclass(frozen=True, slots=True)
class Answer:
    """The answer that woke a run.

    Attributes:
        approval: None if the agent must ask again before it makes the call.
        checkpoint: The value of the question's `CHECKPOINT_KEY`, or None if an earlier release put the run to sleep.
    """

    approved: bool
    approval: Approval | None = None
    checkpoint: str | None = None


def find_answer(steps: Iterable[Step], attempt: int) -> Answer | None:
    """Return the answer that woke this attempt. No later attempt gets it, so an approval is used at most once."""
    for step in steps:
        if step.attempt == attempt - 1 and ASLEEP_KEY in step.data and "answer" in step.data:
            choice = question_from_dict(step.data["question"]).match_choice(step.data["answer"]["text"])
            if choice is None:
                return None
            approved, call = choice.words.partition(":")[0] in ("Yes", "Always"), step.data[ASLEEP_KEY]
            approval = Approval(call, choice.key) if approved and call else None
            return Answer(approved, approval, step.data.get(CHECKPOINT_KEY))
    return None
