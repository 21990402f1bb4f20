"""What a worker takes, and who listens for it: the claimer and the ear are told together."""

from __future__ import annotations

from collections.abc import Callable

from oah.worker.claimer import Claimer
from oah.worker.ear import DispatchListener
from oah.worker.elastic import SlotScaler


class ClaimGate:
    """From any thread. ``changed``: the registry is to hear of it."""

    def __init__(
        self, claimer: Claimer, listener: DispatchListener, scaler: SlotScaler, *, changed: Callable[[], None]
    ) -> None:
        self._claimer = claimer
        self._listener = listener
        self._changed = changed
        scaler.on_pressure, scaler.on_slots_opened = self.set_pressure, self.on_slots_opened
        scaler.is_accepting = lambda: claimer.accepting

    @property
    def cordoned(self) -> bool:
        """Whether somebody does not want it to take new runs."""
        return self._claimer.cordoned

    @property
    def accepting(self) -> bool:
        """Whether it takes new runs when a slot is free."""
        return not (self._claimer.cordoned or self._claimer.under_pressure)

    def cordon(self, *, cordoned: bool) -> None:
        """Take no new runs, or take them again."""
        self._claimer.cordoned = cordoned
        self._notify_change()

    def set_pressure(self, *, under: bool) -> None:
        """The machine is under pressure, or no more."""
        self._claimer.under_pressure = under
        self._notify_change()

    def on_slots_opened(self) -> None:
        """There are more slots."""
        self._notify_change()

    def on_slot_freed(self) -> None:
        """A slot is idle again."""
        self._claimer.slot_freed(deaf=self._listener.skipping_lanes)
        self._listener.resume_lanes()

    def on_settled(self) -> None:
        """Outcomes that bounded the claims are gone."""
        if self._listener.skipping_lanes and self._claimer.new_run_capacity() > 0:
            self._listener.resume_lanes()

    def _notify_change(self) -> None:
        self._changed()
        self._claimer.notify_work()
        self._listener.restart_wait()
