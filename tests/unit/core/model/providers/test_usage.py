"""Test usage arithmetic and budget periods."""

from datetime import datetime

import pytest

from oah.core.model.providers.budget import BudgetPeriod
from oah.core.model.providers.usage import Usage


def test_implausible_usage_becomes_unknown_but_zero_is_known():
    usage = Usage(input_tokens=-1, output_tokens=10**30, cached_tokens=0, cost_usd=float("nan")).sanitized()
    assert usage and usage + Usage() == Usage(cached_tokens=0)


@pytest.mark.parametrize(
    ("period", "at", "bounds"),
    [
        ("day", "2026-03-01T01:00+02:00", ["2026-02-28", "2026-03-01"]),
        ("week", "2026-01-04T23:59Z", ["2025-12-29", "2026-01-05"]),
        ("month", "2028-02-29T12:00Z", ["2028-02-01", "2028-03-01"]),
        ("month", "2026-12-01T00:00Z", ["2026-12-01", "2027-01-01"]),
    ],
)
def test_budget_periods_follow_the_utc_calendar(period, at, bounds):
    found = BudgetPeriod(period).bounds(datetime.fromisoformat(at))
    assert [each.isoformat() for each in found] == [f"{day}T00:00:00+00:00" for day in bounds]
