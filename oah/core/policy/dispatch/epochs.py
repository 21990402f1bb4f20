"""Check that the broker's epoch matches the one recorded in SQL.

A matching ID is not enough after a server restart, because an old snapshot can have the right epoch and stale queues.
If the server hides its run ID, or the broker is in-process, only the epoch ID is compared.
"""

from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.dispatch.epoch import EpochState, EpochView
from oah.core.model.ids import EpochId


class EpochMismatch(StrEnum):
    """Why an epoch is not trusted. Used as the label of `oah_epochs_minted_total`."""

    FIRST = "first"
    """SQL has no epoch yet."""
    MISSING = "missing"
    """The broker has no epoch because it is new, was flushed or evicted the key."""
    OLDER = "older"
    """The broker has a superseded epoch: it loaded an old snapshot, or a leader died between the two writes."""
    UNKNOWN = "unknown"
    """SQL has no record of the broker's epoch: it belongs to another deployment, or SQL was rolled back."""
    SERVER_CHANGED = "server_changed"
    """The epoch matches, but the server was restarted or replaced."""


@dataclass(frozen=True, slots=True)
class Trusted:
    """The epoch is current and open."""


@dataclass(frozen=True, slots=True)
class Unfinished:
    """The epoch is current, but the leader must finish rebuilding it."""


@dataclass(frozen=True, slots=True)
class Suspect:
    """The leader must replace the broker's epoch with a new one."""

    reason: EpochMismatch


Decision = Trusted | Unfinished | Suspect


def evaluate_epoch(view: EpochView, newest: EpochId | None, *, known: bool) -> Decision:
    """Compare the broker's epoch with the newest in SQL. `known` means that SQL has a record of the broker's ID."""
    if newest is None:
        return Suspect(EpochMismatch.FIRST)
    if view.id is None:
        return Suspect(EpochMismatch.MISSING)
    if view.id != newest:
        return Suspect(EpochMismatch.OLDER if known else EpochMismatch.UNKNOWN)
    if view.run_id is not None and view.server_run_id is not None and view.run_id != view.server_run_id:
        return Suspect(EpochMismatch.SERVER_CHANGED)
    if view.state is not EpochState.OPEN:
        return Unfinished()
    return Trusted()
