"""Test the conversion of timestamps at the database boundary."""

from datetime import UTC, datetime, timedelta, timezone

from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.sql.columns import from_us, to_us


@given(st.datetimes(datetime(1900, 1, 1), datetime(9000, 1, 1), timezones=st.just(UTC)))
def test_timestamps_round_trip_with_microseconds(timestamp: datetime) -> None:
    assert from_us(to_us(timestamp)) == timestamp
    assert to_us(timestamp.astimezone(timezone(timedelta(hours=5)))) == to_us(timestamp)
