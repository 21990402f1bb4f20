"""Erase sessions with everything that they contain.

An erasure is recorded first, and every later step can be repeated. The request does as much as it can at once, and
the leader finishes the rest, such as a session whose agent must stop first. Blobs are deleted before the rows that
name them. Workers delete their own directories: see `oah/services/maintenance/home_cleanup.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, SessionId
from oah.core.model.sessions.erasure import Erasure, ErasurePlan
from oah.core.model.storage.artifact import home_archive_prefix, run_blob_prefixes
from oah.errors import Conflict, NotFound, OahError
from oah.ports.blobs import Blobs
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import Store
from oah.ports.telemetry import Telemetry
from oah.services.runs import sessions

log = logging.getLogger(__name__)

_TIME_SLICE = timedelta(seconds=5)
_RUNS_PER_BATCH = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Eraser:
    """Starts erasures, and carries them out."""

    store: Store
    broker: Broker
    blobs: Blobs
    clock: Clock
    ids: Ids
    telemetry: Telemetry

    def start(self, plan: ErasurePlan, epoch: EpochId | None, *, cancel: bool, by: str) -> Erasure:
        """Record an erasure, and do as much of it as a few seconds allow. Raises Conflict `session_busy`."""
        if plan.unfinished_run_ids and not cancel:
            message = f"run {plan.unfinished_run_ids[0]} has not finished, so nothing was erased"
            raise Conflict(message, code="session_busy", hint="wait for the runs, or erase with cancel")
        erasure_id = self.ids.new("era")
        self.store.erasures.begin_erasure(erasure_id, plan, by=by)
        self._try_advance(erasure_id, epoch)
        return self.store.erasures.get_erasure(erasure_id, None)

    def advance_all(self) -> None:
        """Continue every unfinished erasure. Raises Unavailable."""
        unfinished = self.store.erasures.list_unfinished_erasures()
        self.telemetry.gauge("oah_erasures_unfinished", len(unfinished))
        for erasure_id in unfinished:
            self._try_advance(erasure_id, None)

    def clear(self) -> None:
        """Remove the gauge after losing leadership."""
        self.telemetry.remove_gauge("oah_erasures_unfinished")

    def _try_advance(self, erasure_id: str, epoch: EpochId | None) -> None:
        try:
            self._advance(erasure_id, epoch)
        except OahError as error:
            log.warning("erasure %s was interrupted, and the leader will continue it: %s", erasure_id, error)

    def _advance(self, erasure_id: str, epoch: EpochId | None) -> None:
        erasures = self.store.erasures
        erasure = erasures.get_erasure(erasure_id, None)
        deadline = self.clock.monotonic() + _TIME_SLICE.total_seconds()
        remaining = erasures.list_remaining_sessions(erasure_id)
        for session_id in remaining:
            with suppress(NotFound):  # Another process works on the same erasure.
                sessions.close(self.store, self.broker, epoch, session_id, None, cancelling=True, by=erasure.created_by)
        for session_id in remaining:
            self._erase_session(erasure_id, session_id, lambda: self.clock.monotonic() < deadline)
        if not erasures.list_remaining_sessions(erasure_id):
            # A worker may have saved a snapshot again while its session was being deleted.
            self._delete_blobs(map(home_archive_prefix, erasures.get_erasure(erasure_id, None).plan.session_ids))
            erasures.finish_erasure(erasure_id)

    def _erase_session(self, erasure_id: str, session_id: SessionId, has_time: Callable[[], bool]) -> None:
        erasures = self.store.erasures
        while has_time() and (run_ids := erasures.take_runs(erasure_id, session_id, limit=_RUNS_PER_BATCH)) is not None:
            if not run_ids:
                self._delete_blobs([home_archive_prefix(session_id)])
                erasures.delete_session(session_id)
                return
            self._delete_blobs(prefix for run_id in run_ids for prefix in run_blob_prefixes(run_id))
            erasures.delete_runs(session_id, run_ids)

    def _delete_blobs(self, prefixes: Iterable[str]) -> None:
        for prefix in prefixes:
            for key in list(self.blobs.keys(prefix)):
                self.blobs.delete(key)
