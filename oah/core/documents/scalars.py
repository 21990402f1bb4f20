"""Scalar types that several documents share."""

from typing import Literal, NewType

Timestamp = NewType("Timestamp", str)
"""An RFC 3339 time in UTC, which `datetime.fromisoformat` parses."""

RunStatus = Literal["queued", "running", "waiting_tool", "completed", "failed", "cancelled", "timed_out"]
