"""Check that Redis is consistent with SQL.

Every session with an eligible run must be ready, leased, parked or held, and in at most one ready set. A session with a
valid owner must be leased or parked for that owner.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta

from oah.cli.doctor.findings import Finding, fail, ok, warn
from oah.core.model.ids import EpochId, SessionId
from oah.core.policy.recovery.ready_faults import FAULT_DESCRIPTIONS, Fault
lazy from oah.ports.broker.protocol import Broker
lazy from oah.ports.store.store import Store
lazy from oah.services.recovery.queue_repair import QueueRepair, ScanPhase, ScanReport

_MAX_LISTED = 5


@dataclass(frozen=True, slots=True)
class ConsistencyReport:
    """Counts of the scanned items, and the faults confirmed by a second check."""

    epoch: EpochId | None
    queued: int = 0
    owners: int = 0
    entries: int = 0
    faults: dict[Fault, tuple[SessionId, ...]] = field(default_factory=dict)

    def findings(self) -> Iterator[Finding]:
        """Yield the report as `oah doctor` findings."""
        scanned = f"{self.queued} session(s) with queued runs, {self.owners} owner(s), {self.entries} ready entries"
        yield ok("audit", f"{scanned} checked")
        for fault, sessions in self.faults.items():
            named = ", ".join(sessions[:_MAX_LISTED]) + (" …" if len(sessions) > _MAX_LISTED else "")
            yield fail(
                f"audit_{fault}",
                f"{len(sessions)} {FAULT_DESCRIPTIONS[fault]}: {named}",
                "the leader repairs this within a minute; check it with oah controller show",
            )


def check_consistency(
    store: Store, broker: Broker, *, lease: timedelta, pause: Callable[[float], None]
) -> ConsistencyReport:
    """Run a full consistency scan. Raises `Unavailable`, or `EpochMismatch` if a rebuild starts meanwhile."""
    epoch = store.recovery.current_epoch()
    if epoch is None:
        return ConsistencyReport(None)
    report = ScanReport()
    for scan in QueueRepair(store, broker, lease=lease, pause=pause).scan_all():
        report.add(scan)
    faults = {fault: tuple(sorted(names)) for fault, names in report.faults.items()}
    scanned = report.looked
    return ConsistencyReport(
        epoch, scanned[ScanPhase.SESSIONS], scanned[ScanPhase.OWNERS], scanned[ScanPhase.READY], faults
    )


def check_epoch(store: Store, broker: Broker) -> Iterator[Finding]:
    """Check that Redis holds the epoch that SQL has recorded as current.

    An epoch is one generation of the data in Redis. After Redis loses data, the leader starts a new epoch and rebuilds
    it from SQL. A mismatch therefore means that Redis needs a rebuild.
    """
    expected, view = store.recovery.current_epoch(), broker.read_epoch()
    if expected is None:
        yield warn(
            "epoch",
            "the database has no epoch because no leader has run yet",
            "start oah-controller, or oah-api without --api-only",
        )
    elif view.id is None:
        yield fail(
            "epoch", "the broker is empty; a leader rebuilds it from SQL", "check the leader with oah controller show"
        )
    elif view.id != expected:
        yield fail(
            "epoch", f"SQL is at {expected}, the broker at {view.id}", "check the leader with oah controller show"
        )
    else:
        yield ok("epoch", f"{expected} {view.state}")
