"""How long a loop of the event bus may pause before its next step. Each step returns one of these durations."""

from datetime import timedelta

PROGRESSED = timedelta(0)
WAITING = timedelta(milliseconds=250)
"""The pause while work can become ready without a notification.

For example, a retry falls due, a run ends or a transaction commits.
"""
WATCHING = timedelta(seconds=2)
"""The pause while sent messages are waiting in the broker or being handled by another participant."""
IDLE = timedelta(seconds=30)
"""The pause while no message is unfinished.

The next step can only find redriven dead letters, or messages left by a relay that has died.
"""
