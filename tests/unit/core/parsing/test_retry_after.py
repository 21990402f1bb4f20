"""The values of `Retry-After`."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.core.parsing.retry_after import parse_retry_after

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        ("120", 120),
        (" 7 ", 7),
        ("0", 0),
        ("1.5", 1.5),
        ("-3", 0),
        ("Thu, 01 Jan 2026 00:00:09 GMT", 9),
        ("Thursday, 01-Jan-26 00:00:09 GMT", 9),
        ("Thu Jan  1 00:00:09 2026", 9),
        ("Thu, 01 Jan 2026 01:00:09 +0100", 9),
        ("Wed, 31 Dec 2025 00:00:00 GMT", 0),
    ],
)
def test_reads_seconds_and_dates(value, seconds):
    assert parse_retry_after(value, now=NOW) == timedelta(seconds=seconds)


@pytest.mark.parametrize("value", [None, "", "soon", "nan", "inf", "9" * 30, "Thu, 99 Jan 2026 00:00:09 GMT"])
def test_other_values_state_no_wait(value):
    assert parse_retry_after(value, now=NOW) is None
