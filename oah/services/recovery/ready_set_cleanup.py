"""Remove stale ready-set entries and repair incomplete ones, one page at a time.

Stale entries would inflate queue metrics and trigger scaling. Missing placements are handled by `reconcile.py`, and
stale owners by `stale_owners.py`.

The leader scans one page of 1,000 entries every ten seconds. A claim that reaches a stray entry also removes it.
"""

from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.policy.recovery.ready_faults import LEADER_ONLY_FAULTS
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog
from oah.services.recovery.queue_repair import PAGE, RECHECK_DELAY_SECONDS, QueueRepair, ScanPhase, UnconfirmedScan

INITIAL_CURSOR = f"{ScanPhase.READY},"


@dataclass(slots=True)
class ReadySetCleanup:
    """Cleans the ready sets. Call `scan` every few seconds and `recheck` every two.

    Not thread-safe. Methods raise `Unavailable` or `EpochMismatch`.
    """

    store: Store
    broker: Broker
    clock: Clock
    telemetry: Telemetry
    decisions: DecisionLog
    lease: timedelta
    page: int = PAGE
    _cursor: str = INITIAL_CURSOR
    _unconfirmed: UnconfirmedScan | None = None
    _since: float = field(default=0.0)

    def restart(self) -> None:
        """Restart the scan for a new leadership term."""
        self._cursor, self._unconfirmed = INITIAL_CURSOR, None

    def scan(self) -> int:
        """Scan the next page and return its entry count. Does nothing while a recheck is pending."""
        if self._unconfirmed is not None or self.store.recovery.current_epoch() is None:
            return 0
        unconfirmed = self._queue().begin(self._cursor, limit=self.page)
        if unconfirmed.found.faults:
            self._unconfirmed, self._since = unconfirmed, self.clock.monotonic()
        else:
            self._cursor = self._queue().confirm(unconfirmed).next_cursor or INITIAL_CURSOR
        return unconfirmed.found.looked

    def recheck(self) -> int:
        """Repair faults that persisted for two seconds, and return the number of sessions repaired."""
        unconfirmed = self._unconfirmed
        if unconfirmed is None or self.clock.monotonic() - self._since < RECHECK_DELAY_SECONDS:
            return 0
        self._unconfirmed = None
        queue = self._queue()
        page = queue.confirm(unconfirmed)
        repaired = queue.repair(page)
        self._cursor = page.next_cursor or INITIAL_CURSOR
        for fault, names in page.faults.items():
            for name in names:
                if fault not in LEADER_ONLY_FAULTS:
                    self.decisions.record(
                        "repair", name, str(fault), "wrongly in a ready set in two consecutive checks"
                    )
        if repaired:
            self.telemetry.count("oah_queue_repairs_total", len(repaired), by="leader")
        return len(repaired)

    def _queue(self) -> QueueRepair:
        return QueueRepair(self.store, self.broker, lease=self.lease, pause=lambda seconds: None)
