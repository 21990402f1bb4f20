"""Erase, redirect and prune the requests of the event bus."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import override

from oah.core.model.ids import RunId, SessionId
from oah.core.policy.maintenance.retention import RetentionKind
from oah.ports.features import FeatureMaintenance
from oah.ports.store.store import Store
lazy from oah.features.bus.sql.repository import BusRepository


@dataclass(frozen=True, slots=True)
class BusMaintenance(FeatureMaintenance):
    """The event bus's part in erasure, restarts and retention."""

    store: Store

    @override
    def erase_sessions(self, session_ids: Collection[SessionId], *, before: datetime) -> None:
        self.store.open(BusRepository).eraser.erase_route_requests(session_ids, before=before)

    @override
    def erase_runs(self, run_ids: Collection[RunId]) -> None:
        self.store.open(BusRepository).eraser.erase_run_requests(run_ids)

    @override
    def follow_restart(self, run_id: RunId, repeated: RunId) -> None:
        self.store.open(BusRepository).follow_repetition(run_id, repeated)

    @override
    def prune(self, kind: RetentionKind, age: timedelta, *, limit: int, dry_run: bool) -> int:
        if kind is not RetentionKind.BUS_MESSAGES:
            return 0
        return self.store.open(BusRepository).prune(age, limit=limit, dry_run=dry_run)
