"""How long a loop of the event bus may pause before its next step. Each step returns one of these durations."""

from __future__ import annotations

from datetime import timedelta

PROGRESSED = timedelta(0)
WAITING = timedelta(milliseconds=250)
"""Work can become ready without a notification: a retry falls due, a run ends or a transaction commits."""
WATCHING = timedelta(seconds=2)
"""Messages are with the broker or with another participant."""
IDLE = timedelta(seconds=30)
"""Nothing is open. A step only finds redriven messages and the work of a relay that has died."""
