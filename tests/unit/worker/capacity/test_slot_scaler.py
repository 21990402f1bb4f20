"""Tests for growing and shrinking a worker's slots with demand and resource pressure."""

from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch import claim_order
from oah.core.policy.fleet import pressure
from oah.core.policy.fleet.pressure import Usage
from oah.errors import Unavailable
from oah.ports.broker.types import BrokerQueueStats, LaneDepth
from oah.worker.capacity.slot_scaler import SlotScaler
from oah.worker.rules import ProfileRules
from tests.support.clock import ManualClock
from tests.support.examples import examples
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, context, started

OWN, OTHER = Lane("default", "noop"), Lane("gpu", "noop")
CALM, SHORT = Usage(memory=0.5, load=1.0, disk=0.5), Usage(memory=0.95, load=1.0, disk=0.5)


class ElasticHarness:
    """Manually stepped elastic slot pool."""

    def __init__(self, *, minimum: int | None = 2, maximum: int = 8, weight: int = 1, reserve: int = 0) -> None:
        self.clock = ManualClock()
        self.ready: dict[Lane, int] = {}
        self.usage = CALM
        self.broker = Scripted(queue_stats=[self._queue_stats])
        of = context(
            None,
            self.broker,
            clock=self.clock,
            machine=lambda: self.usage,
            profile=lambda _: ProfileRules(slot_weight=weight),
        )
        rules = replace(of.rules, slots=maximum, slots_min=minimum, slot_idle=timedelta(seconds=60))
        thresholds = pressure.PressureRules(memory=0.9, hold=timedelta(seconds=10))
        order = claim_order.ClaimOrderRules(subagent_reserve=reserve)
        self.of = replace(of, rules=rules, pressure=thresholds, claim_rules=order)
        self.elastic = build(SlotScaler, self.of, execute=self._nothing, freed=lambda: None, crashed=self._nothing)
        self.notifications: list[Any] = []
        self.elastic.on_pressure = lambda *, under: self.notifications.append(under)
        self.elastic.on_slots_opened = lambda: self.notifications.append("opened")
        self.slots = self.elastic.slots
        self._works: list[Any] = []

    def _queue_stats(self) -> BrokerQueueStats:
        depths = tuple(LaneDepth(lane, ReadyClass.INTERACTIVE, count) for lane, count in self.ready.items())
        return BrokerQueueStats(depths, None, 0, 0, 0)

    def _nothing(self, *args: Any) -> None: ...

    def use(self, count: int) -> None:
        """Set the number of active runs."""
        while len(self._works) < count:
            work = SimpleNamespace(started=started("ses_1", "a" * 32))  # type: ignore[arg-type]
            self._works.append(work)
            self.slots.assign(work)  # type: ignore[arg-type]
        with self.slots._lock:
            del self._works[count:]
            self.slots._working[:] = self._works
            self.slots._used = len(self._works) * self.elastic.shares.heaviest

    def sizes(self, seconds: int, every: float = 1.0) -> list[int]:
        """Step for `seconds` and return the slot count after each pass."""
        found = []
        for _ in range(round(seconds / every)):
            self.clock.seconds += every
            self.elastic()
            found.append(self.slots.size)
        return found


def test_starts_at_minimum_and_grows_immediately() -> None:
    harness = ElasticHarness()
    assert (harness.slots.size, harness.sizes(3)) == (2, [2, 2, 2])
    assert harness.broker.called("queue_stats") == 0
    harness.use(2)
    harness.ready = {OWN: 3, OTHER: 50}
    assert (harness.sizes(1), harness.notifications) == ([5], ["opened"])
    harness.use(5)
    harness.ready = {OWN: 50}
    assert harness.sizes(2) == [8, 8]


def test_slots_close_after_idle_timeout() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 4}
    harness.sizes(1)
    harness.use(6)
    harness.ready = {}
    harness.sizes(30)
    harness.use(3)
    sizes = harness.sizes(70)
    assert sizes[:57] == [6] * 57 and sizes[-5:] == [3] * 5
    assert sorted(set(sizes)) == [3, 6]
    harness.use(0)
    assert harness.sizes(70)[-1] == 2


def test_brief_use_between_samples_keeps_slots_open() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 6}
    harness.sizes(1)
    for _ in range(100):
        harness.use(7)
        harness.use(1)
        harness.ready = {}
        assert harness.sizes(1)[0] >= 7


def test_load_that_goes_up_and_down_does_not_flap() -> None:
    harness = ElasticHarness()
    changes, before = 0, harness.slots.size
    for second in range(600):
        wanted = 7 if second % 40 < 10 else 1
        harness.use(min(wanted, harness.slots.size))
        harness.ready = {OWN: wanted - min(wanted, harness.slots.size)}
        size = harness.sizes(1)[0]
        changes, before = changes + (size != before), size
    assert changes <= 2


def test_pressure_blocks_growth_until_it_clears() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 6}
    harness.usage = SHORT
    assert (set(harness.sizes(30)), harness.notifications) == ({2}, [True])
    assert (harness.elastic.pressure.names, harness.elastic.short_of_memory) == (("memory",), True)
    harness.usage = replace(SHORT, memory=0.88)
    assert set(harness.sizes(30)) == {2}
    harness.usage = CALM
    assert (harness.sizes(1), harness.notifications) == ([8], [True, False, "opened"])
    assert not harness.elastic.short_of_memory


def test_no_slots_open_while_intake_is_stopped() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 6}
    harness.elastic.is_accepting = lambda: False
    assert (harness.sizes(5), harness.broker.called("queue_stats")) == ([2] * 5, 0)
    harness.elastic.is_accepting = lambda: True
    assert harness.sizes(1) == [8]


def test_slots_open_for_warm_sessions_and_resumes() -> None:
    """Queue metrics omit ready warm sessions. Without new slots, their agents would wait or be evicted."""
    harness = ElasticHarness()
    harness.use(2)
    harness.elastic.ready_warm_profiles = lambda: ["noop"] * 3
    assert harness.sizes(1) == [5]
    harness.use(5)
    harness.elastic.ready_warm_profiles, harness.elastic.resumable_profiles = list, lambda: ["noop"]
    assert harness.sizes(1) == [6]
    harness.use(2)
    harness.elastic.resumable_profiles = harness.elastic.ready_warm_profiles = list
    assert harness.sizes(70)[-1] == 2
    harness.use(1)
    calls: list[None] = []
    harness.elastic.ready_warm_profiles = lambda: calls.append(None) or []  # type: ignore[func-returns-value]
    harness.sizes(1)
    assert not calls
    harness.use(2)
    harness.sizes(2, every=0.01)
    assert 8 <= len(calls) <= 9


def test_draining_worker_opens_slots_only_for_resumes() -> None:
    """Otherwise the drain deadline would end those runs."""
    harness = ElasticHarness()
    harness.use(2)
    harness.ready, harness.elastic.is_accepting = {OWN: 6}, lambda: False
    harness.elastic.ready_warm_profiles, harness.elastic.resumable_profiles = (lambda: ["noop"] * 3), (lambda: ["noop"])
    assert harness.sizes(3) == [3] * 3
    harness.usage = SHORT
    harness.elastic.resumable_profiles = lambda: ["noop"] * 2
    assert harness.sizes(3) == [3] * 3


def test_failed_warm_session_query_adds_no_slots() -> None:
    harness = ElasticHarness()
    harness.use(2)

    def raise_unavailable() -> list[str]:
        raise Unavailable("away")

    harness.elastic.ready_warm_profiles, harness.elastic.resumable_profiles = raise_unavailable, (lambda: ["noop"])
    assert harness.sizes(1) == [3]


def test_under_pressure_idle_slots_still_close() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 6}
    harness.sizes(1)
    harness.use(0)
    harness.usage = SHORT
    assert harness.sizes(70)[-1] == 2


def test_size_is_stable_during_broker_outage() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 4}
    harness.sizes(1)
    harness.use(6)
    harness.broker.answers["queue_stats"] = [Unavailable("away")]
    assert set(harness.sizes(100)) == {6}
    harness.usage = SHORT
    harness.sizes(1)
    assert harness.elastic.pressure


@pytest.mark.parametrize("minimum", [None, 8, 20])
def test_fixed_pool_keeps_size_without_querying_broker(minimum: int | None) -> None:
    harness = ElasticHarness(minimum=minimum)
    harness.use(8)
    harness.ready = {OWN: 40}
    assert set(harness.sizes(10)) == {8}
    assert harness.broker.called("queue_stats") == 0


def test_heavy_agents_open_as_many_slots_as_they_take() -> None:
    harness = ElasticHarness(weight=3)
    harness.ready = {OWN: 2}
    assert harness.sizes(1) == [6]
    harness.use(2)
    assert harness.slots.used == 6


def test_subagent_reserve_is_not_general_capacity() -> None:
    """The only open slot is idle but unavailable to interactive runs."""
    harness = ElasticHarness(minimum=1, reserve=1)
    harness.ready = {OWN: 2}
    assert harness.sizes(1) == [3]
    harness.use(2)
    harness.ready = {}
    assert set(harness.sizes(70)) == {3, 2}


def test_view_reports_usage_and_recent_resizes() -> None:
    harness = ElasticHarness()
    harness.use(2)
    harness.ready = {OWN: 3}
    harness.usage = replace(CALM, disk=None)
    harness.sizes(1)
    view = harness.elastic.view()
    assert {key: view[key] for key in ("slots", "slots_min", "slots_max", "busy", "weight", "idle", "pressure")} == {
        "slots": 5,
        "slots_min": 2,
        "slots_max": 8,
        "busy": 2,
        "weight": 2,
        "idle": 3,
        "pressure": [],
    }
    assert view["usage"] == {"memory": 0.5, "load": 1.0, "disk": None}
    (change,) = view["recent"]
    assert (change["from"], change["to"], change["reason"], change["ready"]) == (2, 5, "startup", 3)


moments = st.tuples(st.integers(0, 10), st.integers(0, 30), st.booleans(), st.booleans())


@examples(60)
@given(st.integers(1, 8), st.lists(moments, min_size=1, max_size=40), st.integers(0, 20))
def test_size_stays_in_bounds_and_converges(minimum: int, life: list[Any], constant: int) -> None:
    """Each step gives slots used (possibly over capacity), ready sessions, memory pressure and broker outage."""
    harness = ElasticHarness(minimum=minimum)
    for used, ready, short, raise_unavailable in life:
        before = harness.slots.size
        harness.use(used)
        harness.ready = {OWN: ready}
        harness.usage = SHORT if short else CALM
        harness.broker.answers["queue_stats"] = [Unavailable("away")] if raise_unavailable else [harness._queue_stats]
        (size,) = harness.sizes(1)
        assert minimum <= size <= 8
        assert size <= before or not harness.elastic.pressure
        assert size >= min(used, before)
    harness.broker.answers["queue_stats"] = [harness._queue_stats]
    harness.usage = CALM
    sizes = []
    for _ in range(200):
        harness.use(min(constant, harness.slots.size))
        harness.ready = {OWN: constant - min(constant, harness.slots.size)}
        sizes += harness.sizes(1)
    assert sizes[-100:] == [min(max(constant, minimum), 8)] * 100


def test_report_capacity_supports_fixed_and_elastic_workers() -> None:
    of = ElasticHarness().of
    report = WorkerReport(
        of.worker_id, "w", "h", 1, "default", ("noop",), WorkerState.BUSY, 8, 3, 0, False, False, "0", of.clock.now()
    )
    assert (report.capacity, report.used_slots, report.free_slots, report.free_capacity_for("noop")) == (8, 3, 5, 5)
    elastic = replace(report, slots_max=16, weight=6, weights={"noop": 4})
    assert (
        elastic.capacity,
        elastic.used_slots,
        elastic.free_slots,
        elastic.free_capacity_for("noop"),
        elastic.free_capacity_for("other"),
    ) == (
        16,
        6,
        10,
        2,
        10,
    )
    for change in ({"cordoned": True}, {"draining": True}, {"pressure": ("load",)}, {"state": WorkerState.STOPPING}):
        gone = replace(elastic, **change)  # type: ignore[arg-type]
        assert (gone.accepts_runs, gone.free_slots, gone.free_capacity_for("noop")) == (False, 0, 0)


def test_workers_sharing_queue_do_not_oscillate() -> None:
    """Two workers share six concurrent four-second runs. Both grow for the same backlog and may overshoot."""
    harnesses = [ElasticHarness(minimum=2), ElasticHarness(minimum=2)]
    ends: list[list[int]] = [[], []]
    changes: list[list[int]] = [[], []]
    for second in range(400):
        ends = [[end for end in each if end > second] for each in ends]
        ready = 6 - sum(map(len, ends))
        for turn in (0, 1):
            at = (second + turn) % 2
            taken = min(ready, harnesses[at].slots.size - len(ends[at]))
            ends[at] += [second + 4] * taken
            ready -= taken
        for each, harness in enumerate(harnesses):
            harness.use(len(ends[each]))
            harness.ready = {OWN: ready}
            before = harness.slots.size
            if harness.sizes(1) != [before]:
                changes[each].append(second)
    assert all(len(each) <= 3 for each in changes), changes
    assert all(second < 100 for each in changes for second in each), changes
