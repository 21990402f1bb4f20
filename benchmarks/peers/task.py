"""The no-op job of the Python queues. It has its own module because RQ imports jobs by name."""

from __future__ import annotations

import time
from multiprocessing import RawArray

STARTED_AT = RawArray("d", 100_000)
"""Start time by job number, shared with forked workers."""


def noop(number: int, text: str) -> None:
    """Record when the job started."""
    STARTED_AT[number] = time.monotonic()
