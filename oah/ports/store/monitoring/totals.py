"""Totals that outlive processes and retention."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

from oah.core.model.providers.usage import Usage


@dataclass(frozen=True, slots=True)
class Totals:
    """A deployment's totals, which never decrease.

    Attributes:
        pools: Each pool's totals of finished runs, by the names in `oah/core/policy/monitoring/totals.py`.
        usage: All recorded usage, by workspace name and agent profile.
    """

    pools: Mapping[str, Mapping[str, float]]
    usage: Mapping[tuple[str, str], Usage]


class TotalsStore(Protocol):
    """Keeps the totals. The cost of a call does not grow with the history."""

    def advance(self, *, margin: timedelta, limit: int) -> bool:
        """Count about `limit` more runs that ended over `margin` ago, and return whether none is left.

        Each ending is counted once, even if two processes call this at the same time.
        """

    def read(self) -> Totals:
        """Return the counted runs and all recorded usage."""
