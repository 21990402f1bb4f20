"""Keep the claimer and listener in sync when the worker's ability to accept runs changes."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from oah.worker.dispatch.claimer import Claimer
from oah.worker.dispatch.listener import DispatchListener


@dataclass(frozen=True, slots=True)
class ClaimGate:
    """Thread-safe control over claiming. `changed` triggers a heartbeat."""

    claimer: Claimer
    listener: DispatchListener
    _: KW_ONLY
    changed: Callable[[], None]

    @property
    def cordoned(self) -> bool:
        """Whether the worker is cordoned."""
        return self.claimer.intake.cordoned

    @property
    def accepting(self) -> bool:
        """Whether the worker is neither cordoned nor under resource pressure."""
        return not (self.claimer.intake.cordoned or self.claimer.intake.under_pressure)

    def cordon(self, *, cordoned: bool) -> None:
        """Set or clear the cordon."""
        self.claimer.intake.cordoned = cordoned
        self.notify_change()

    def set_pressure(self, *, under: bool) -> None:
        """Set whether the host is under resource pressure."""
        self.claimer.intake.under_pressure = under
        self.notify_change()

    def on_slot_freed(self) -> None:
        """Check for work after a slot becomes idle."""
        self.claimer.slot_freed(skipping_lanes=self.listener.skipping_lanes)
        if not self.claimer.has_backlog:
            self.listener.resume_lanes()

    def use_spare_capacity(self) -> None:
        """Find work for idle slots while the listener is not watching all lanes.

        With a known backlog, claim directly. Otherwise restart the listener's wait, which costs Redis round trips.
        """
        if not self.listener.skipping_lanes or self.claimer.new_run_capacity() <= 0:
            return
        if self.claimer.has_backlog:
            self.claimer.notify_work()
        else:
            self.listener.resume_lanes()

    def notify_change(self) -> None:
        """Check for work again, after a change of the slots, the lanes or the intake."""
        self.changed()
        self.claimer.notify_work()
        self.listener.restart_wait()
