"""What recurring work does while its previous run is unfinished."""

from enum import StrEnum


class Overlap(StrEnum):
    """The action taken when a schedule fires before its previous run has ended."""

    SKIP = "skip"
    """Record a skipped firing and submit nothing."""
    QUEUE = "queue"
    """Submit anyway. Runs that share a session queue up; runs in separate sessions may overlap."""
    CANCEL_PREVIOUS = "cancel_previous"
    """Request cancellation of the previous run, then submit."""
