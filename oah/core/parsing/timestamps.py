"""Write timestamps in the form of RFC 3339."""

from datetime import UTC, datetime
from typing import Literal


def format_utc(value: datetime, precision: Literal["auto", "seconds", "milliseconds", "microseconds"]) -> str:
    """Write a timestamp in UTC, such as `2026-01-31T08:00:00Z`. With `auto`, a fraction of zero is left out."""
    return value.astimezone(UTC).isoformat(timespec=precision).replace("+00:00", "Z")
