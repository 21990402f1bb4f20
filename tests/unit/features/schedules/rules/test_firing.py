"""Tests for cron fire times, misfires and overlap policies."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.overlap import Overlap
from oah.core.model.runs.run import RunStatus
from oah.errors import InvalidRequest
from oah.features.schedules.rules.firing import FiringPlan, ScheduleRules, ScheduleView, plan_firing
from oah.features.schedules.services.cron_times import CronSimTimes

DUE = datetime(2030, 1, 1, tzinfo=UTC)
RULES = ScheduleRules(timedelta(seconds=60))
TIMES = CronSimTimes()


def view(
    late: float, behind: float = 0, overlap: Overlap = Overlap.SKIP, previous: RunStatus | None = None
) -> ScheduleView:
    latest = DUE + timedelta(seconds=behind)
    return ScheduleView(
        DUE, latest, latest + timedelta(seconds=late), overlap, bool(previous and not previous.terminal)
    )


@pytest.mark.parametrize(
    ("given_view", "wanted"),
    [
        (view(0), FiringPlan(fire=DUE)),
        (view(60), FiringPlan(fire=DUE)),
        (view(61), FiringPlan(missed=DUE)),
        (view(1, behind=600), FiringPlan(missed=DUE, fire=DUE + timedelta(seconds=600))),
        (view(0, previous=RunStatus.RUNNING), FiringPlan(skip=DUE)),
        (view(0, previous=RunStatus.QUEUED), FiringPlan(skip=DUE)),
        (view(0, previous=RunStatus.COMPLETED), FiringPlan(fire=DUE)),
        (view(0, overlap=Overlap.QUEUE, previous=RunStatus.RUNNING), FiringPlan(fire=DUE)),
        (view(0, overlap=Overlap.CANCEL_PREVIOUS, previous=RunStatus.RUNNING), FiringPlan(fire=DUE, cancel=True)),
        (view(0, overlap=Overlap.CANCEL_PREVIOUS, previous=RunStatus.FAILED), FiringPlan(fire=DUE)),
        (view(61, overlap=Overlap.CANCEL_PREVIOUS, previous=RunStatus.RUNNING), FiringPlan(missed=DUE)),
        (replace(view(120), stopped_at=DUE + timedelta(seconds=119)), FiringPlan(fire=DUE)),
        (replace(view(120), stopped_at=DUE + timedelta(seconds=59)), FiringPlan(missed=DUE)),
    ],
)
def test_plan_follows_lateness_and_overlap_policy(given_view: ScheduleView, wanted: FiringPlan) -> None:
    assert plan_firing(given_view, RULES) == wanted


@given(
    st.floats(0, 10_000),
    st.floats(0, 10_000),
    st.sampled_from(list(Overlap)),
    st.one_of(st.none(), st.sampled_from(list(RunStatus))),
)
def test_plan_fires_at_most_once_and_reports_misses(
    late: float, behind: float, overlap: Overlap, previous: RunStatus | None
) -> None:
    given_view = view(late, behind, overlap, previous)
    decided = plan_firing(given_view, RULES)
    assert not (decided.fire and decided.skip)
    assert decided.fire or decided.skip or decided.missed
    for timestamp in (decided.fire, decided.skip):
        assert timestamp in (None, given_view.latest)
    assert not decided.cancel or decided.fire
    if given_view.latest > DUE:
        assert decided.missed == DUE


@given(
    st.datetimes(datetime(2026, 1, 1), datetime(2031, 1, 1)),
    st.sampled_from(["Europe/Berlin", "UTC", "America/New_York"]),
)
def test_next_and_latest_agree(naive: datetime, zone: str) -> None:
    """At a fire time, `latest` returns that time, even across daylight saving changes."""
    at = naive.replace(tzinfo=UTC)
    for cron in ("*/7 * * * *", "0 9 * * MON-FRI", "*/10 * * * * *"):
        following = TIMES.next(cron, zone, after=at)
        assert following is not None and following > at
        assert TIMES.latest(cron, zone, at=following) == following
        assert TIMES.latest(cron, zone, at=following + timedelta(microseconds=5)) == following


def test_dst_change_neither_skips_nor_repeats_daily_run() -> None:
    def times(cron: str, after: datetime, count: int) -> list[str]:
        found = []
        while len(found) < count:
            following = TIMES.next(cron, "Europe/Berlin", after=after)
            assert following is not None
            found.append(following.isoformat())
            after = following
        return found

    spring = times("30 2 * * *", datetime(2026, 3, 28, 12, tzinfo=UTC), 2)
    assert spring == ["2026-03-29T01:00:00+00:00", "2026-03-30T00:30:00+00:00"]
    autumn = times("30 2 * * *", datetime(2026, 10, 24, 12, tzinfo=UTC), 2)
    assert autumn == ["2026-10-25T00:30:00+00:00", "2026-10-26T01:30:00+00:00"], "a repeated 02:30 fires once"
    assert len(set(times("*/30 * * * *", datetime(2026, 10, 24, 23, 55, tzinfo=UTC), 6))) == 6


@pytest.mark.parametrize(
    ("zone", "day"),
    [("Europe/Berlin", (2026, 10, 25)), ("Europe/London", (2026, 10, 25)), ("Australia/Lord_Howe", (2026, 4, 4)),
     ("Africa/Cairo", (2026, 4, 23)), ("Europe/Berlin", (2026, 3, 29))],
)  # fmt: skip
def test_next_and_latest_are_consistent_across_dst(zone: str, day: tuple[int, int, int]) -> None:
    """A schedule can be created, or a controller restarted, during the repeated hour."""
    begin = datetime(*day, tzinfo=UTC) - timedelta(hours=6)
    for cron in ("30 2 * * *", "30 1 * * *", "0,15,30,45 0-4 * * *", "*/30 2 * * *", "15 0 2 * * *"):
        for minute in range(0, 24 * 60, 7):
            at = begin + timedelta(minutes=minute, seconds=3)
            latest, following = TIMES.latest(cron, zone, at=at), TIMES.next(cron, zone, after=at)
            assert latest is not None and following is not None and latest <= at < following, (cron, at)
            assert TIMES.next(cron, zone, after=latest) == following, (cron, at, "nothing between them")


@pytest.mark.parametrize("cron", ["", "x", "* * * *", "61 * * * *", "0 0 31 2 *", "@never", "* * * * * * *"])
def test_invalid_cron_expression_is_rejected(cron: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        TIMES.validate(cron, "UTC")
    assert caught.value.code == "invalid_cron"


@pytest.mark.parametrize(
    "zone", ["", "localtime", "right/UTC", "Mars/Olympus", "../../etc/passwd", "/etc/localtime", "Europe"]
)
def test_invalid_time_zone_is_rejected(zone: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        TIMES.validate("* * * * *", zone)
    assert caught.value.code == "unknown_timezone"
