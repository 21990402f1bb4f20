"""Track the current epoch, which identifies one lifetime of the data in Redis, and create new ones.

Every process checks the epoch, but only the leader creates (*mints*) one. The leader first records the new ID in SQL
with a compare-and-set. It then writes the ID to Redis, but only if Redis still has the ID that the leader last read. A
stalled leader therefore cannot overwrite a newer epoch.
"""

from dataclasses import dataclass

from oah.core.model.dispatch.epoch import EpochView
from oah.core.model.ids import EpochId
from oah.core.policy.dispatch.epochs import Decision, Suspect, evaluate_epoch
from oah.errors import Rebuilding, Unavailable
from oah.ports.broker.protocol import Broker, BrokerEpochs
from oah.ports.clock import Ids
from oah.ports.store.protocol import RecoveryStore
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog


@dataclass(frozen=True, slots=True)
class EpochCheck:
    """The epochs found in Redis and SQL, and the result of comparing them."""

    decision: Decision
    view: EpochView
    newest: EpochId | None


class EpochTracker:
    """An `EpochSource` that caches the process's epoch ID."""

    def __init__(self, store: RecoveryStore, broker: Broker, ids: Ids, telemetry: Telemetry) -> None:
        self._store = store
        self._broker = broker
        self._ids = ids
        self._telemetry = telemetry
        self._current: EpochId | None = None

    def current(self) -> EpochId:
        """Return the epoch ID for broker calls. Raises `Rebuilding` if none exists yet, or `Unavailable`."""
        return self._current or self.refresh()

    def refresh(self) -> EpochId:
        """Reload the ID from SQL after an `EpochMismatch`. Raises the same errors as `current`."""
        newest = self._store.current_epoch()
        if newest is None:
            raise Rebuilding(
                "the queues have not been initialized yet",
                hint="start a controller, or an API server with embedded workers",
            )
        self._current = newest
        return newest

    def refresh_for_renewal(self, through: BrokerEpochs) -> EpochId:
        """Return the ID from SQL, falling back to Redis if SQL is unavailable.

        Only lease renewals may use this fallback. Pass the broker that sends the renewals as `through`, so that its
        timeout also bounds the lookup.
        """
        try:
            return self.refresh()
        except Unavailable:
            found = through.read_epoch().id
            if found is None:
                raise
            return found

    def check(self) -> EpochCheck:
        """Compare the SQL and Redis epochs, checking a mismatch again if the SQL epoch changed meanwhile."""
        newest = self._store.current_epoch()
        while True:
            view = self._broker.read_epoch()
            known = view.id is not None and view.id != newest and self._store.has_epoch(view.id)
            decision = evaluate_epoch(view, newest, known=known)
            rechecked = self._store.current_epoch() if isinstance(decision, Suspect) else newest
            if rechecked == newest:
                break
            newest = rechecked
        self._current = newest
        return EpochCheck(decision, view, newest)

    def mint(self, checked: EpochCheck, decisions: DecisionLog) -> EpochId | None:
        """Create an epoch in the `rebuilding` state. Only the leader may call this.

        Returns None if no new epoch is needed or another process won the race.
        """
        if not isinstance(checked.decision, Suspect):
            return None
        new = EpochId(self._ids.new("epoch"))
        if not self._store.mint_epoch(new, over=checked.newest):
            return None
        self._current = new
        if not self._broker.mint(new, seen=checked.view.id):
            return None
        reason = checked.decision.reason
        self._telemetry.count("oah_epochs_minted_total", reason=str(reason))
        decisions.record("epoch", new, "minted", str(reason))
        return new
