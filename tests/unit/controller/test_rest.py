"""Test which of the leader's duties rest, and what wakes them."""

from types import SimpleNamespace

import pytest

from oah.controller.rest import Rest
from oah.errors import Unavailable
from tests.support.clock import ManualClock

DUTIES = ("fire_schedules", "measure_problems", "scale_pool")


class Deployment:
    def __init__(self):
        self.clock = ManualClock()
        self.has_work = False
        self.scrapes = 0
        self.wakes = []
        activity = SimpleNamespace(has_work=self._query)
        self.rest = Rest(activity, self.clock, count_scrapes=lambda: self.scrapes, on_wake=lambda: self.wakes.append(1))

    def _query(self, within):
        if isinstance(self.has_work, Exception):
            raise self.has_work
        return self.has_work

    def after(self, seconds):
        """Check for work after some time, and return the duties that rest."""
        self.clock.seconds += seconds
        self.rest.check()
        return [each for each in DUTIES if self.rest.includes(each)]


def test_duties_rest_after_ten_seconds_without_work_and_wake_once():
    deployment = Deployment()
    assert deployment.after(9) == []
    assert deployment.after(1) == ["fire_schedules", "measure_problems"]
    deployment.has_work = True
    assert (deployment.after(1), deployment.after(60), deployment.wakes) == ([], [], [1])


def test_promotion_never_rests_because_every_worker_would_take_it_over():
    deployment = Deployment()
    assert deployment.after(3600)
    assert not deployment.rest.includes("promote_due_runs")


def test_a_scrape_keeps_only_the_measuring_duties_awake_for_five_minutes():
    deployment = Deployment()
    deployment.after(10)
    deployment.scrapes += 1
    assert (deployment.after(1), deployment.wakes) == (["fire_schedules"], [1])
    assert deployment.after(299) == ["fire_schedules"]
    assert deployment.after(1) == ["fire_schedules", "measure_problems"]


def test_failed_query_ends_the_rest():
    deployment = Deployment()
    deployment.after(10)
    deployment.has_work = Unavailable("the database is down")
    with pytest.raises(Unavailable):
        deployment.after(1)
    assert (deployment.rest.includes("fire_schedules"), deployment.wakes) == (False, [1])
