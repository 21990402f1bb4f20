"""Parse the HTTP header `Retry-After`."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime


def parse_retry_after(value: str | None, *, now: datetime) -> timedelta | None:
    """Return the wait that a number of seconds or an HTTP date states, or None for any other value.

    The wait is never negative. It can be very long, so callers apply their own limit.
    """
    if value is None:
        return None
    with suppress(ValueError, OverflowError):
        return max(timedelta(seconds=float(value)), timedelta(0))
    until = parse_http_date(value)
    return None if until is None else max(until - now, timedelta(0))


def parse_http_date(value: str | None) -> datetime | None:
    """Return the time that a header states, or None if it is not a date. A date without a zone is in UTC."""
    try:
        parsed = parsedate_to_datetime(value or "")
    except ValueError, OverflowError:
        return None
    return parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)
