"""Clocks for tests that must not depend on the machine's speed."""

import time
from datetime import UTC, datetime, timedelta


class ManualClock:
    """Clock that advances only when `seconds` is changed."""

    def __init__(self) -> None:
        self.seconds = 1000.0

    def now(self) -> datetime:
        return datetime.fromtimestamp(self.seconds, UTC)

    def monotonic(self) -> float:
        return self.seconds

    def boottime(self) -> float:
        return self.seconds


class Countdown:
    """A period that begins after this object is made, in a store whose clock the test cannot hold."""

    def __init__(self, total):
        self._total = total
        self._begun = time.monotonic()

    def may_have(self, left):
        """Return whether so much can be left of the period, however slow the machine has been."""
        rounding = timedelta(milliseconds=50)
        return self._total - timedelta(seconds=time.monotonic() - self._begun) - rounding <= left <= self._total
