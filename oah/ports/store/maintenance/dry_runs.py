"""Store interface for dry runs, which let a later request act on exactly the items that a person has seen."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Protocol

from oah.core.model.ids import WorkspaceId

DRY_RUN_LIFETIME = timedelta(days=1)


class ConfirmedAction(StrEnum):
    """An action whose dry run can be confirmed."""

    REQUEUE = "requeue"
    REDRIVE = "redrive"
    PURGE = "purge"
    ERASE = "erase"


@dataclass(frozen=True, slots=True)
class DryRun:
    """Names a dry run. Only a request for the same action, by a key with the same `workspace_id`, can confirm it."""

    id: str
    action: ConfirmedAction
    workspace_id: WorkspaceId | None


class DryRunStore(Protocol):
    """Keeps the items of each dry run for `DRY_RUN_LIFETIME`."""

    def record(self, dry_run: DryRun, items: Mapping[str, int | None]) -> None:
        """Store the IDs of a dry run's items. A run has its queue position as the value, which each requeue changes."""
        ...

    def require(self, dry_run: DryRun) -> None:
        """Raise NotFound `dry_run_not_found` unless the dry run can be confirmed."""
        ...

    def list_items(self, dry_run: DryRun) -> set[str]:
        """Return the IDs of a dry run's items. Raises the error of `require`."""
        ...
