"""Epochs identify one lifetime of the broker's data. A new epoch means that the data is rebuilt from SQL."""

from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum

from oah.core.model.ids import EpochId

SCHEMA = 1
"""The broker schema this release writes; it also reads SCHEMA - 1."""


class EpochState(StrEnum):
    """Whether the broker accepts claims or is being rebuilt."""

    OPEN = "open"
    REBUILDING = "rebuilding"


@dataclass(frozen=True, slots=True)
class EpochView:
    """Epoch state reported by the broker. `id` is None if the broker is new or was flushed."""

    id: EpochId | None
    state: EpochState | None
    run_id: str | None
    """The server's run_id (or master_replid) when the epoch was created. None for the in-process broker."""
    server_run_id: str | None
    """The server's current run_id, or None if it is not exposed."""
    schema: int | None
    open_for: timedelta | None
    """Time since the epoch opened, by the broker's clock."""
