"""Test the helpers of SQL statements."""

from datetime import timedelta

from oah.adapters.sql.db.statements import remaining_hold_time


def test_remaining_hold_time_uses_latest_expiry() -> None:
    assert remaining_hold_time({}, 0) is None
    assert remaining_hold_time({"paused": None, "backoff": 5}, 0) is None
    assert remaining_hold_time({"backoff": 3, "paused": 5}, 1) == timedelta(microseconds=4)
    assert remaining_hold_time({"backoff": 3}, 9) == timedelta(0)
