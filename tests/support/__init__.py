"""Shared test helpers for starting servers and waiting for conditions.

Tests poll with `eventually` instead of sleeping, so a timeout names the unmet condition.
"""

from tests.support.waiting import eventually

__all__ = ["eventually"]
