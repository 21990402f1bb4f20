"""Interfaces for clocks, ID generation and randomness.

OAH uses three independent clocks: the database's for row timestamps, Redis's for leases, and CLOCK_BOOTTIME for process
deadlines. Unlike CLOCK_MONOTONIC, CLOCK_BOOTTIME advances during suspend. Only durations are passed between clocks.
"""

from datetime import datetime
from typing import Protocol


class Clock(Protocol):
    """This process's clocks."""

    def now(self) -> datetime:
        """Return the current timezone-aware UTC time. Use it for display, never for leases, deadlines or ordering."""

    def monotonic(self) -> float:
        """Return monotonic seconds for waits and measurements. The clock may pause during suspend."""

    def boottime(self) -> float:
        """Return CLOCK_BOOTTIME seconds for deadlines. The clock is machine-wide and advances during suspend."""


class Ids(Protocol):
    """Source of unique IDs and random values."""

    def new(self, kind: str) -> str:
        """Return a unique ID of the form `<kind>_<26 characters>`, such as `run_01j…`.

        IDs sort by creation time to the millisecond, and in creation order within one process.
        """

    def nonce(self) -> str:
        """Return 128 random bits as 32 hex digits, for claim tokens, request IDs and boot nonces."""

    def random_fraction(self) -> float:
        """Return a random number in [0, 1) for jitter and weighted choices."""
