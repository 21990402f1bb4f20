"""Check the epoch in each pass of the leader, and rebuild Redis when that is needed."""

from collections.abc import Callable

from oah.core.model.ids import EpochId
from oah.core.policy.dispatch.epochs import Suspect, Trusted, Unfinished
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.epoch import EpochCheck, EpochTracker
from oah.services.recovery.rehydrate import Rehydrator


class EpochMonitor:
    """Checks the epoch, and rebuilds Redis from SQL if its data cannot be trusted or a rebuild is unfinished."""

    def __init__(
        self,
        epochs: EpochTracker,
        rehydrate: Rehydrator,
        telemetry: Telemetry,
        decisions: DecisionLog,
    ) -> None:
        self._epochs = epochs
        self._rehydrate = rehydrate
        self._telemetry = telemetry
        self._decisions = decisions
        self.is_open = False
        """Whether Redis is fully rebuilt and open for claims.

        The relay must wait for this. A rebuild queues sessions by age, and the relay would disturb that order.
        """

    def __call__(self, should_continue: Callable[[], bool]) -> None:
        """Check the epoch and rebuild if needed. Raises Unavailable or EpochMismatch."""
        checked = self._epochs.check()
        self.is_open = isinstance(checked.decision, Trusted)
        if self.is_open:
            self._set_state_gauge("open")
            return
        epoch = self._prepare_rebuild(checked)
        if epoch is not None:
            self._set_state_gauge("rebuilding")
            self._rehydrate(epoch, should_continue)
            self.is_open = isinstance(self._epochs.check().decision, Trusted)
        if self.is_open:
            self._set_state_gauge("open")

    def _prepare_rebuild(self, checked: EpochCheck) -> EpochId | None:
        match checked.decision:
            case Unfinished():
                return checked.newest
            case Suspect():
                self._set_state_gauge("suspect")
                return self._epochs.mint(checked, self._decisions)
            case Trusted():
                return None

    def _set_state_gauge(self, now: str) -> None:
        for state in ("open", "rebuilding", "suspect"):
            self._telemetry.gauge("oah_epoch_state", int(state == now), state=state)
