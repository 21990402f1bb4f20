"""Test when a schedule that produces no runs is a problem."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.features.schedules.model import FiringOutcome
from oah.features.schedules.rules.stalled import FruitlessFirings, find_stalled_schedules

NOW = datetime(2027, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("outcome", "count", "minutes", "diagnosis"),
    [
        ("refused", 1, 0, "oah schedule firings sch_1"),
        ("missed", 1, 0, "oah schedule firings sch_1"),
        ("skipped", 2, 24 * 60, None),
        ("skipped", 100, 14, None),
        ("skipped", 3, 15, "oah run show run_1"),
    ],
)
def test_refusal_or_miss_is_a_problem_at_once_and_skips_only_in_a_long_series(outcome, count, minutes, diagnosis):
    found = FruitlessFirings(
        schedule_id="sch_1",
        name="nightly",
        workspace="team",
        count=count,
        since=NOW - timedelta(minutes=minutes),
        outcome=FiringOutcome(outcome),
        detail="the reason",
        last_run="run_1",
    )
    problems = list(find_stalled_schedules([found], NOW))
    assert [each.commands for each in problems] == ([(diagnosis, "oah schedule trigger sch_1")] if diagnosis else [])
    assert all(f"{outcome}: the reason" in each.summary for each in problems)
