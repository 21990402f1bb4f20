"""Decide whether an earlier process in a worker's history has ended, if no lock proves it.

The history is a file, which a cloned machine has too. The process that it names may therefore still run elsewhere.
"""

from collections.abc import Iterable
from datetime import timedelta

MISSED_RENEWALS = 2
"""A process that has missed this many renewals, both in SQL and in Redis, counts as ended."""


def find_silence(mark_ages: Iterable[timedelta], lease_lives: Iterable[timedelta], lease: timedelta) -> timedelta:
    """Return how long ago a process last renewed anything.

    Args:
        mark_ages: The age of each of its liveness marks in SQL. There is at least one.
        lease_lives: The remaining time of each of its leases in Redis.
        lease: The time for which a renewal extends a lease.
    """
    return min(*mark_ages, *(lease - life for life in lease_lives), lease)
