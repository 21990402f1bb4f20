"""Report the schedules that produce no runs."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import override

from oah.core.model.fleet.problem import DetectedProblem
from oah.core.model.ids import WorkspaceId
from oah.features.schedules.rules.stalled import find_stalled_schedules
from oah.features.schedules.sql.firings import FiringRepository
from oah.ports.features import FeatureMaintenance
from oah.ports.store.store import Store


@dataclass(frozen=True, slots=True)
class ScheduleMaintenance(FeatureMaintenance):
    """Finds stalled schedules. The base erases and moves schedules itself, in the transactions of their sessions."""

    store: Store

    @override
    def find_problems(self, workspace_id: WorkspaceId | None, now: datetime) -> Iterable[DetectedProblem]:
        return find_stalled_schedules(self.store.open(FiringRepository).list_fruitless(workspace_id, now), now)
