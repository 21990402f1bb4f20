"""The shares of a quota, and the intervals among many repositories."""

from datetime import timedelta

import pytest

from oah.core.model.forges.forge import Quota
from oah.features.watches.rules.budget import (
    Priority,
    compute_quiet_interval,
    compute_review_time,
    compute_survey_interval,
    find_shortage,
)
from tests.support.samples.watch_views import NOW


@pytest.mark.parametrize(
    ("resource", "remaining", "lowest"),
    [
        ("core", 1750, Priority.REVIEW),
        ("core", 1749, Priority.RECHECK),
        ("core", 1500, Priority.RECHECK),
        ("core", 1499, Priority.NEW),
        ("core", 999, Priority.FOLLOWED),
        ("core", 499, Priority.WORKING),
        ("graphql", 0, Priority.NEW),
        ("content_per_hour", 2500, Priority.REVIEW),
        ("content_per_minute", 0, Priority.RECHECK),
    ],
)
def test_low_quota_holds_back_the_least_urgent_reads(resource, remaining, lowest):
    quotas = [Quota(resource, 5000, remaining, NOW)]
    assert [each for each in Priority if not find_shortage(quotas, each, NOW)] == [p for p in Priority if p <= lowest]


@pytest.mark.parametrize(("watches", "quiet", "survey"), [(1, 30, 300), (75, 30, 300), (300, 120, 900)])
def test_intervals_grow_only_among_many_repositories_and_ignore_one_slow_request(watches, quiet, survey):
    durations = [timedelta(seconds=each) for each in (0.2, 30, 0.2)]
    assert compute_quiet_interval(timedelta(seconds=30), durations, watches).total_seconds() == quiet
    assert compute_survey_interval(watches).total_seconds() == survey


@pytest.mark.parametrize(("lag", "seconds"), [(-120, 8), (17, 8), (20, 5), (24, 1), (3600, 1)])
def test_reviews_give_way_to_overdue_polls_but_never_stop(lag, seconds):
    assert compute_review_time(timedelta(seconds=lag)).total_seconds() == seconds


def test_interval_is_unchanged_before_the_first_measurement():
    assert compute_quiet_interval(timedelta(seconds=30), [], 300) == timedelta(seconds=30)


@pytest.mark.parametrize(
    ("minutes_left", "working", "needed"), [(-5, 9, 350), (30, 9, 625), (90, 9, 900), (60, 1, 500), (60, 0, 350)]
)
def test_reviews_leave_more_of_the_quota_the_longer_it_must_last(minutes_left, working, needed):
    quotas = [[Quota("core", 1000, each, NOW + timedelta(minutes=minutes_left))] for each in (needed - 1, needed + 1)]
    assert [find_shortage(each, Priority.REVIEW, NOW, working=working) is None for each in quotas] == [False, True]
