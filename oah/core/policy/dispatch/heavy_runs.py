"""Decide whether a worker keeps its idle slots for a *heavy* run, which is next but needs more slots than are idle.

The worker keeps the slots for five seconds. It then lends them to lighter runs until one of the runs in the heavy run's
way ends, and keeps them again for twice as long. The wait grows until it outlasts the lighter runs, so the heavy run
cannot starve. A run that lasts for hours does not leave the other slots idle meanwhile.
"""

from collections.abc import Hashable, Set
from dataclasses import dataclass, replace

FIRST_WAIT_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class HeavyWait:
    """A worker's wait for enough idle slots. Times are monotonic seconds."""

    slots: int = 0
    """The number of slots that the heavy run needs, or 0 if there is no such run."""
    seconds: float = FIRST_WAIT_SECONDS
    keeps_until: float | None = None
    """The end of the period in which the worker keeps its idle slots, or None outside such a period."""
    in_the_way: Set[Hashable] | None = None
    """The runs that were still active when the worker began to lend its idle slots, or None if it does not lend."""

    @property
    def lends(self) -> bool:
        """Whether lighter runs may pass the heavy one."""
        return self.in_the_way is not None


def update_before_claim(wait: HeavyWait, active: Set[Hashable], *, now: float) -> HeavyWait:
    """Begin or end the lending of idle slots. `active` identifies the worker's runs."""
    if wait.in_the_way is not None and not wait.in_the_way <= active:
        return HeavyWait(wait.slots, 2 * wait.seconds)
    if wait.keeps_until is not None and now >= wait.keeps_until:
        return HeavyWait(wait.slots, wait.seconds, in_the_way=active)
    return wait


def update_after_claim(wait: HeavyWait, *, needed: int, heaviest: int, more_left: bool, now: float) -> HeavyWait:
    """Record a claim's result.

    `needed` is the weight of a run that was next but did not fit, or 0. `heaviest` is the largest weight that the claim
    took. `more_left` says whether the claim left other work behind.
    """
    if heaviest >= wait.slots or not (needed or more_left):
        wait = HeavyWait()
    if not needed:
        return replace(wait, keeps_until=None)
    if wait.lends or wait.keeps_until is not None:
        return replace(wait, slots=needed)
    return HeavyWait(needed, wait.seconds, keeps_until=now + wait.seconds)
