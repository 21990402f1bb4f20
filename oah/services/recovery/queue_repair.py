"""Find and repair inconsistencies between SQL and the Redis ready queue, one page at a time.

A scan covers sessions with queued runs, owner rows and ready-set entries. A fault is reported only if it is still
present two seconds later, which excludes updates in flight. Repairs are idempotent and read the current state, so a
late repair is harmless.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.recovery import ready_faults
from oah.core.policy.recovery.ready_faults import Fault, OwnershipView
from oah.errors import InvalidRequest, NotFound
from oah.ports.broker.protocol import Broker, LeaseView
from oah.ports.broker.ready_sets import ALL_WORKSPACES, EntryConsistency, ReadyEntry, ReadySet
from oah.ports.store.protocol import OwnerRow, OwnerStore, QueuedSession, RecoveryStore
from oah.ports.store.store import Store
from oah.services.dispatch.placement import SessionPlacement

RECHECK_DELAY_SECONDS = 2.0
PAGE = 1_000

Faults = dict[Fault, set[SessionId]]


class ScanPhase(StrEnum):
    """The phases of a scan, in order."""

    SESSIONS = "sessions"
    OWNERS = "owners"
    READY = "ready"


@dataclass(frozen=True, slots=True)
class ScanPage:
    """One scanned page, with its confirmed faults and the next cursor."""

    epoch: EpochId
    part: ScanPhase
    looked: int
    faults: Mapping[Fault, tuple[SessionId, ...]] = field(default_factory=dict)
    strays: tuple[ReadyEntry, ...] = ()
    next_cursor: str | None = None


@dataclass(frozen=True, slots=True)
class _Position:
    part: ScanPhase
    after: str = ""
    ready_set: ReadySet | None = None
    first: int = 0


@dataclass(slots=True)
class _ScanResult:
    looked: int
    after: _Position | None
    faults: Faults = field(default_factory=dict)
    strays: list[ReadyEntry] = field(default_factory=list)

    def add(self, fault: Fault | None, session: SessionId) -> None:
        if fault is not None:
            self.faults.setdefault(fault, set()).add(session)


@dataclass(frozen=True, slots=True)
class UnconfirmedScan:
    """The results of a page's first scan, before confirmation."""

    epoch: EpochId
    where: _Position
    limit: int
    found: _ScanResult


@dataclass(frozen=True, slots=True)
class RepairedPage:
    """A scanned page, the sessions repaired on it, and the number of sessions sent to the broker again."""

    scan: ScanPage
    repaired: Sequence[SessionId] = ()
    reconciled: int = 0


class QueueRepair:
    """Checks and repairs the ready queue.

    Methods raise `Unavailable`, `EpochMismatch` if a rebuild starts, or `NotFound` if no leader has ever run.
    """

    def __init__(self, store: Store, broker: Broker, *, lease: timedelta, pause: Callable[[float], object]) -> None:
        self._store = store
        self._broker = broker
        self._placement = SessionPlacement(store, broker)
        self._lease = lease
        self._pause = pause

    def check_page(self, cursor: str | None = None, *, limit: int = PAGE) -> ScanPage:
        """Scan a page and confirm its faults. Raises `InvalidRequest` for an invalid cursor."""
        unconfirmed = self.begin(cursor, limit=limit)
        if unconfirmed.found.faults:
            self._pause(RECHECK_DELAY_SECONDS)
        return self.confirm(unconfirmed)

    def begin(self, cursor: str | None = None, *, limit: int = PAGE) -> UnconfirmedScan:
        """Scan a page for suspected faults."""
        where, epoch = _parse_cursor(cursor), self.epoch()
        return UnconfirmedScan(epoch, where, limit, self._scan(epoch, where, limit))

    def confirm(self, unconfirmed: UnconfirmedScan) -> ScanPage:
        """Scan again if faults were suspected, and keep those that persist."""
        found = unconfirmed.found
        faults, strays = found.faults, found.strays
        if faults:
            again = self._scan(unconfirmed.epoch, unconfirmed.where, unconfirmed.limit, again=found)
            faults = {fault: session_ids & again.faults.get(fault, set()) for fault, session_ids in faults.items()}
            strays = [entry for entry in again.strays if entry in set(strays)]
        return ScanPage(
            epoch=unconfirmed.epoch,
            part=unconfirmed.where.part,
            looked=found.looked,
            faults={fault: tuple(sorted(session_ids)) for fault, session_ids in faults.items() if session_ids},
            strays=tuple(strays),
            next_cursor=None if found.after is None else _encode_cursor(found.after),
        )

    def scan_all(self, *, limit: int = PAGE) -> Iterator[ScanPage]:
        """Yield every page of a full scan."""
        cursor: str | None = None
        while True:
            page = self.check_page(cursor, limit=limit)
            yield page
            cursor = page.next_cursor
            if cursor is None:
                return

    def repair_page(self, cursor: str | None, *, by: str, reconcile: bool, limit: int = PAGE) -> RepairedPage:
        """Scan and repair one page for an operator, and record any change in the audit log."""
        reconciled = self.reconcile(cursor, limit=limit) if reconcile else 0
        scan = self.check_page(cursor, limit=limit)
        repaired = self.repair(scan)
        if repaired or reconciled:
            data = {"part": scan.part, "repaired": len(repaired), "reconciled": reconciled, "sessions": repaired[:20]}
            self._store.audit_log.record_action(by, "queue.repaired", "queue", data)
        return RepairedPage(scan, repaired, reconciled)

    def repair(self, page: ScanPage) -> list[SessionId]:
        """Fix the repairable faults that still exist, and return the affected session IDs."""
        gone = self._sessions_with_faults(page, Fault.STALE, Fault.FOREIGN)
        if gone:
            self._broker.cancel(page.epoch, gone)
        placed = self._sessions_with_faults(page, Fault.NO_PLACE, Fault.READY_WHILE_HELD, Fault.TORN)
        if page.strays:
            self._broker.remove_stray_entries(page.epoch, page.strays)
        affected = sorted({*gone, *placed})
        if affected:  # restore sessions that became eligible meanwhile
            self._placement.put(page.epoch, self._store.queues.get_queued_sessions(affected, page.epoch))
        return sorted({*affected, *(entry.session_id for entry in page.strays)})

    def reconcile(self, cursor: str | None = None, *, limit: int = PAGE) -> int:
        """Place the page's unowned queued sessions in Redis again, and return the count."""
        where = _parse_cursor(cursor)
        if where.part is not ScanPhase.SESSIONS:
            return 0
        epoch = self.epoch()
        page = self._store.queues.list_queued_sessions(epoch, after=_after(where), limit=limit)
        unowned = [each for each in page if each.owner is None]
        self._placement.put(epoch, unowned)
        return len(unowned)

    def epoch(self) -> EpochId:
        """Return the current epoch. Raises `NotFound` if none exists."""
        epoch = self._store.recovery.current_epoch()
        if epoch is None:
            raise NotFound("SQL has no epoch yet: no leader has ever run", hint="start oah-controller")
        return epoch

    def _sessions_with_faults(self, page: ScanPage, *faults: Fault) -> list[SessionId]:
        return sorted({*page.faults.get(fault, ()) for fault in faults})

    def _scan(self, epoch: EpochId, where: _Position, limit: int, again: _ScanResult | None = None) -> _ScanResult:
        match where.part:
            case ScanPhase.SESSIONS:
                return self._scan_sessions(epoch, where, limit, again)
            case ScanPhase.OWNERS:
                return self._scan_owners(epoch, where, limit, again)
            case ScanPhase.READY:
                return self._scan_ready_sets(epoch, where, limit)

    def _scan_sessions(self, epoch: EpochId, where: _Position, limit: int, again: _ScanResult | None) -> _ScanResult:
        if again is None:
            page = self._store.queues.list_queued_sessions(epoch, after=_after(where), limit=limit)
        else:
            page = self._store.queues.get_queued_sessions(_faulty_session_ids(again), epoch)
        full = len(page) == limit
        found = _ScanResult(
            len(page), _Position(ScanPhase.SESSIONS, page[-1].session_id) if full else _Position(ScanPhase.OWNERS)
        )
        unowned = [each for each in page if each.owner is None]
        for each, view in zip(unowned, self._get_leases(epoch, [each.session_id for each in unowned]), strict=True):
            eligible = each.ready_class is not None
            found.add(
                ready_faults.find_queued_fault(view.place, held=bool(each.holds), eligible=eligible), each.session_id
            )
        return found

    def _scan_owners(self, epoch: EpochId, where: _Position, limit: int, again: _ScanResult | None) -> _ScanResult:
        rows: Sequence[OwnerRow]
        if again is None:
            rows = self._store.owners.list_owners(after=_after(where), limit=limit)
        else:
            rows = self._store.owners.get_owners(_faulty_session_ids(again))
        full = len(rows) == limit
        found = _ScanResult(
            len(rows), _Position(ScanPhase.OWNERS, rows[-1].session_id) if full else _Position(ScanPhase.READY)
        )
        for row, view in zip(rows, self._get_leases(epoch, [row.session_id for row in rows]), strict=True):
            seen = OwnershipView(row.age, row.token, view.place, view.token)
            found.add(ready_faults.find_owner_fault(seen, lease=self._lease), row.session_id)
        return found

    def _scan_ready_sets(self, epoch: EpochId, where: _Position, limit: int) -> _ScanResult:
        """Scan ready sets until the page is full. A partly scanned set continues on the next page."""
        sets = self._broker.list_ready_sets([each.id for each in self._store.access.list_workspaces()])
        found, left = _ScanResult(0, None), limit
        for each in sets:
            if where.ready_set is not None and each < where.ready_set:
                continue
            first = where.first if each == where.ready_set else 0
            if left <= 0:
                found.after = _Position(ScanPhase.READY, ready_set=each, first=first)
                break
            entries = self._broker.list_ready_entries(epoch, each, first=first, limit=left)
            self._check_entries(epoch, each, entries, found)
            if len(entries) == left:
                found.after = _Position(ScanPhase.READY, ready_set=each, first=first + left)
                break
            left -= len(entries)
        return found

    def _check_entries(
        self, epoch: EpochId, where: ReadySet, entries: Sequence[ReadyEntry], found: _ScanResult
    ) -> None:
        found.looked += len(entries)
        for entry in entries:
            if entry.fit is EntryConsistency.STRAY:
                found.strays.append(entry)
            found.add(
                {EntryConsistency.STRAY: Fault.STRAY, EntryConsistency.TORN: Fault.TORN}.get(entry.fit),
                entry.session_id,
            )
        if where.workspace_id != ALL_WORKSPACES:
            return  # also checked in the all-workspaces set, unless torn
        session_ids = [entry.session_id for entry in entries if entry.fit is not EntryConsistency.STRAY]
        queued = (
            {each.session_id: each for each in self._store.queues.get_queued_sessions(session_ids, epoch)}
            if session_ids
            else {}
        )
        known = self._store.stats.filter_existing_sessions([name for name in session_ids if name not in queued])
        for name in session_ids:
            found.add(_classify_ready_entry(queued.get(name), known=name in queued or name in known), name)

    def _get_leases(self, epoch: EpochId, names: Sequence[SessionId]) -> list[LeaseView]:
        return self._broker.get_leases(epoch, names) if names else []


def _classify_ready_entry(session: QueuedSession | None, *, known: bool) -> Fault | None:
    return ready_faults.find_ready_fault(
        known=known,
        eligible=session is not None and session.ready_class is not None,
        held=session is not None and bool(session.holds),
        owned=session is not None and session.owner is not None,
    )


def _faulty_session_ids(found: _ScanResult) -> list[SessionId]:
    return sorted({*session_ids for session_ids in found.faults.values()})


def _after(where: _Position) -> SessionId | None:
    return SessionId(where.after) if where.after else None


def _encode_cursor(where: _Position) -> str:
    if where.ready_set is None:
        return f"{where.part},{where.after}"
    at = where.ready_set
    workspace = at.workspace_id.encode("utf-8", "surrogateescape").hex()
    return ",".join((where.part, str(at.lane), at.ready_class, workspace, str(where.first)))


def _parse_cursor(cursor: str | None) -> _Position:
    if cursor is None:
        return _Position(ScanPhase.SESSIONS)
    try:
        part, *words = cursor.split(",")
        match words:
            case [after] if not after or part != ScanPhase.READY:
                return _Position(ScanPhase(part), after)
            case [lane, ready_class, workspace, first] if part == ScanPhase.READY:
                name = WorkspaceId(bytes.fromhex(workspace).decode("utf-8", "surrogateescape"))
                at = ReadySet(Lane.parse(lane), ReadyClass(ready_class), name)
                return _Position(ScanPhase.READY, ready_set=at, first=max(0, int(first)))
            case _:
                pass
    except ValueError, InvalidRequest:
        pass
    raise InvalidRequest("invalid pagination cursor", hint="use next_cursor from the previous page")


def get_session_ownership(
    owner_store: OwnerStore, recovery_store: RecoveryStore, broker: Broker, session_id: SessionId
) -> tuple[OwnerRow | None, LeaseView | None]:
    """Return a session's SQL owner and Redis lease. The lease is None before the first epoch.

    Raises `Unavailable` or `EpochMismatch`.
    """
    epoch = recovery_store.current_epoch()
    owners = owner_store.get_owners([session_id])
    return (owners[0] if owners else None), (None if epoch is None else broker.get_leases(epoch, [session_id])[0])


@dataclass(slots=True)
class ScanReport:
    """Accumulated results of a scan."""

    looked: dict[ScanPhase, int] = field(default_factory=lambda: dict.fromkeys(ScanPhase, 0))
    faults: dict[Fault, list[SessionId]] = field(default_factory=dict)

    def add(self, page: ScanPage) -> None:
        """Add one page's counts and faults."""
        self.looked[page.part] += page.looked
        for fault, session_ids in page.faults.items():
            known = self.faults.setdefault(fault, [])
            known += [name for name in session_ids if name not in known]
