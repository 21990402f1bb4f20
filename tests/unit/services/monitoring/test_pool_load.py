"""Tests for pool scaling signals and their reliability."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.dispatch.epoch import EpochState, EpochView
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Limit, Room
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import EpochId, WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.monitoring.quantiles import bucket_index
from oah.core.policy.scaling import sizing
from oah.core.policy.scaling.sizing import Signals
from oah.errors import Unavailable
from oah.ports.broker.types import BrokerQueueStats, LaneDepth
from oah.ports.store.monitoring.stats import LaneRunCounts
from oah.services.monitoring.pool_load import PoolLoadReader
from tests.support.clock import ManualClock
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore

EPOCH = EpochId("e1")
TRUST = timedelta(seconds=30)
INTERACTIVE, SUBAGENT = ReadyClass.INTERACTIVE, ReadyClass.SUBAGENT


def worker(name: str, pool: str = "p", nonce: str = "1", **more: Any) -> WorkerReport:
    values: dict[str, Any] = {
        "id": WorkerId(f"{name}.{nonce}"), "name": name, "host": "h", "pid": 1, "pool": pool, "profiles": ("shell",),
        "state": WorkerState.IDLE, "slots": 4, "busy": 1, "parked": 0, "cordoned": False, "draining": False,
        "version": "1", "started_at": datetime(2026, 1, 1, tzinfo=UTC),
    }  # fmt: skip
    return WorkerReport(**{**values, **more})


class SignalsHarness:
    """Pool signals over a fake store and broker."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.workers = [worker("a"), worker("b"), worker("c", slots=2, cordoned=True), worker("other", pool="q")]
        self.ready: list[LaneDepth] = []
        self.runs = {Lane("p", "shell"): LaneRunCounts(3, 1), Lane("q", "shell"): LaneRunCounts(9)}
        self.view = EpochView(EPOCH, EpochState.OPEN, None, None, 1, timedelta(hours=1))
        self.store: Any = ScriptedStore(count_runs_by_lane=[lambda: self.runs], current_epoch=[EPOCH])
        self.broker: Any = Scripted(
            queue_stats=[lambda: BrokerQueueStats(tuple(self.ready), None, 0, 0, 0)],
            read_epoch=[lambda: self.view],
            list_workers=[lambda: list(self.workers)],
        )
        self.signals = PoolLoadReader(self.store.recovery, self.store.stats, self.broker, self.clock, trust=TRUST)

    def depth(self, count: int, cls: ReadyClass = INTERACTIVE, pool: str = "p", **more: Any) -> None:
        self.ready.append(LaneDepth(Lane(pool, "shell"), cls, count, **more))

    def lose(self, *names: str) -> None:
        self.workers = [each for each in self.workers if each.name not in names]


def test_load_counts_ready_and_running_work_of_one_pool() -> None:
    scene = SignalsHarness()
    scene.depth(5, oldest=timedelta(seconds=7))
    scene.depth(2, SUBAGENT, oldest=timedelta(seconds=1))
    scene.depth(100, pool="q")
    found = scene.signals("p", starting=2)
    assert found == Signals(
        ready=7, subagent_ready=2, running=3, waiting=1, slots=8, idle_slots=6, blocked=1, starting=2,
        oldest_wait=timedelta(seconds=7), sure=True,
    )  # fmt: skip
    assert scene.signals.view("p").load == 11
    assert scene.signals("nowhere") == Signals()


def test_run_changing_state_during_sampling_is_counted() -> None:
    scene = SignalsHarness()
    lane = Lane("p", "shell")

    def queue_stats(ready: int) -> BrokerQueueStats:
        return BrokerQueueStats((LaneDepth(lane, INTERACTIVE, ready),), None, 0, 0, 0)

    for samples, running in (((1, 0), 1), ((0, 1), 0), ((0, 1), 1)):
        scene.broker.answers["queue_stats"] = [queue_stats(ready) for ready in samples]
        scene.runs = {lane: LaneRunCounts(running)}
        assert scene.signals.view("p").load >= 1, (samples, running)


def test_capped_sessions_add_no_load() -> None:
    scene = SignalsHarness()
    scene.depth(50, capped=48, oldest=timedelta(seconds=2))
    view = scene.signals.view("p")
    assert (view.signals.ready, view.capped, view.load) == (2, 48, 5)


def test_unserved_lane_requests_at_most_one_worker() -> None:
    """A program missing on every worker would also be missing on a new one."""
    scene = SignalsHarness()
    scene.ready.append(LaneDepth(Lane("p", "codex"), SUBAGENT, 20, capped=4, oldest=timedelta(minutes=5)))
    view = scene.signals.view("p")
    assert (view.unserved, view.signals.ready, view.signals.subagent_ready, view.signals.running) == (16, 0, 0, 3)
    assert view.signals.oldest_wait == timedelta(0)
    scene.runs = {}
    assert scene.signals("p").ready == 1
    scene.workers = []
    scene.clock.seconds += 60
    view = scene.signals.view("p")
    assert (view.unserved, view.signals.ready) == (0, 16)


def test_sessions_pinned_to_full_host_add_no_load() -> None:
    scene = SignalsHarness()
    old = timedelta(minutes=2)
    scene.ready.append(LaneDepth(Lane("p", "shell", "h"), INTERACTIVE, 9, oldest=old))
    scene.depth(2, oldest=timedelta(seconds=1))
    view = scene.signals.view("p")
    assert (view.signals.ready, dict(view.bound)) == (2 + 6, {"h": 3})
    assert view.signals.oldest_wait == timedelta(seconds=1)
    scene.ready = [LaneDepth(Lane("p", "shell", "gone"), INTERACTIVE, 9, oldest=old)]
    view = scene.signals.view("p")
    assert (view.signals.ready, dict(view.bound)) == (9, {})
    assert view.signals.oldest_wait == old


def test_capacity_includes_elastic_slots_unless_under_pressure() -> None:
    scene = SignalsHarness()
    scene.workers = [worker("a", slots=2, slots_max=8, busy=1), worker("b", slots_max=8, busy=3, pressure=("memory",))]
    found = scene.signals("p")
    assert (found.slots, found.idle_slots) == (8 + 3, 7)


def test_load_is_weighted_by_agent_slots() -> None:
    scene = SignalsHarness()
    scene.signals = PoolLoadReader(
        scene.store.recovery,
        scene.store.stats,
        scene.broker,
        scene.clock,
        trust=TRUST,
        weigh=lambda profile: 4 if profile == "shell" else 1,
    )
    scene.runs = {Lane("p", "shell"): LaneRunCounts(2), Lane("p", "small"): LaneRunCounts(1)}
    scene.workers = [worker("a", slots=16, slots_max=16, busy=3, weight=9, weights={"shell": 4})]
    scene.depth(1, SUBAGENT)
    found = scene.signals("p")
    assert (found.ready, found.subagent_ready, found.running, found.idle_slots) == (4, 4, 9, 7)


def test_weights_come_from_workers_and_are_capped() -> None:
    """Worker profiles may differ from the controller's. A weight of 99 occupies only one worker."""
    scene = SignalsHarness()
    scene.signals = PoolLoadReader(
        scene.store.recovery, scene.store.stats, scene.broker, scene.clock, trust=TRUST, weigh=lambda profile: 99
    )
    scene.runs = {}
    scene.depth(2)
    scene.workers = [worker("a", slots=8), worker("b", slots=8)]
    assert scene.signals("p").ready == 16
    new = {"slots": 8, "slots_max": 8}
    scene.workers = [worker("a", **new, weights={"shell": 2}), worker("b", **new)]
    assert scene.signals("p").ready == 4
    scene.workers = [worker("b", **new)]
    scene.clock.seconds += 60
    assert scene.signals("p").ready == 2


def test_heavy_agent_load_accounts_for_fragmentation() -> None:
    """Two 8-slot workers each run an agent of weight 5. A third does not fit, although 6 slots are free."""
    scene = SignalsHarness()
    scene.signals = PoolLoadReader(
        scene.store.recovery, scene.store.stats, scene.broker, scene.clock, trust=TRUST, weigh=lambda profile: 5
    )
    scene.runs = {Lane("p", "shell"): LaneRunCounts(2)}
    scene.workers = [worker(name, slots=8, slots_max=8, busy=1, weight=5, weights={"shell": 5}) for name in ("a", "b")]
    scene.depth(1)
    found = scene.signals("p")
    rules = sizing.SizingRules(maximum=9, per_unit=8, slots_per_unit=8)
    decision = sizing.decide(found, rules, current=2, history=sizing.History(), now=0.0)
    assert (found.ready, found.running, decision.desired) == (8, 10, 3)


def test_load_never_says_zero_while_an_agent_waits() -> None:
    scene = SignalsHarness()
    scene.runs = {Lane("p", "shell"): LaneRunCounts(0, 2)}
    assert scene.signals.view("p").load == 1
    scene.runs = {}
    assert scene.signals.view("p").load == 0


def test_sleeping_runs_keep_a_worker_only_if_they_are_tied_to_a_host() -> None:
    scene = SignalsHarness()
    for hostless, load in ((999, 1), (1000, 0)):
        scene.runs = {Lane("p", "shell"): LaneRunCounts(0, 1000, hostless)}
        assert scene.signals.view("p").load == load


def test_wait_percentile_merges_pool_workers() -> None:
    scene = SignalsHarness()
    slow, quick = (
        {"interactive": {bucket_index(10): 5}},
        {"interactive": {bucket_index(0.01): 90}, "subagent": {bucket_index(0.01): 5}},
    )
    scene.workers = [worker("a", waits_now=slow), worker("b", waits_now=quick), worker("q", "q", waits_now=slow)]
    found = scene.signals("p").wait_p95
    assert found is not None and found < timedelta(seconds=1)
    scene.workers.append(worker("c", waits_now=slow))
    found = scene.signals("p").wait_p95
    assert found is not None and abs(found.total_seconds() - 10) < 0.6


def test_mass_worker_loss_is_distrusted_until_timeout() -> None:
    scene = SignalsHarness()
    before = scene.signals("p")
    scene.lose("a", "b")
    blip = scene.signals("p")
    assert not blip.sure
    assert blip.running == before.running
    scene.clock.seconds += 29
    assert not scene.signals("p").sure
    scene.clock.seconds += 2
    assert scene.signals("p").sure
    assert scene.signals("p").sure


def test_signals_are_reliable_when_workers_reappear() -> None:
    scene = SignalsHarness()
    kept = list(scene.workers)
    scene.signals("p")
    scene.lose("a", "b", "c")
    assert not scene.signals("p").sure
    scene.workers = kept
    assert scene.signals("p").sure


def test_single_loss_or_restart_keeps_signals_reliable() -> None:
    scene = SignalsHarness()
    scene.workers = [worker(f"w{n}") for n in range(6)]
    scene.signals("p")
    scene.lose("w0")
    assert scene.signals("p").sure
    scene.lose("w1", "w2")
    assert not scene.signals("p").sure
    scene.workers += [worker(f"w{n}", nonce="2") for n in range(2)]
    assert scene.signals("p").sure


def test_drained_workers_do_not_count_as_missing() -> None:
    scene = SignalsHarness()
    scene.workers = [worker("a", draining=True), worker("b", state=WorkerState.STOPPING), worker("c")]
    assert scene.signals("p").slots == 4
    scene.lose("a", "b")
    assert scene.signals("p").sure


def test_signals_are_unreliable_during_rebuild() -> None:
    scene = SignalsHarness()
    for view in (
        replace(scene.view, id=None, state=None),
        replace(scene.view, id=EpochId("older")),
        replace(scene.view, state=EpochState.REBUILDING),
        replace(scene.view, open_for=timedelta(seconds=5)),
    ):
        scene.view = view
        assert not scene.signals("p").sure, view


def test_outage_returns_last_signals_as_unreliable() -> None:
    scene = SignalsHarness()
    scene.depth(4)
    before = scene.signals("p")
    for answers in (scene.store.answers["count_runs_by_lane"], scene.broker.answers["list_workers"]):
        kept = answers[0]
        answers[0] = Unavailable("away")
        assert scene.signals("p") == replace(before, sure=False)
        assert scene.signals.view("p").doubts == ("away",)
        assert scene.signals("unknown") == Signals(sure=False)
        answers[0] = kept
    assert scene.signals("p").sure


def test_all_pools_share_one_query() -> None:
    scene = SignalsHarness()
    scene.depth(1, pool="unserved")
    views = scene.signals.views(["kept"])
    assert [view.pool for view in views] == ["kept", "p", "q", "unserved"]
    assert scene.store.called("count_runs_by_lane") == 1


def suggest(workers, *, ready=0, cls=INTERACTIVE, running=0, per_unit=4):
    """Return the load of a pool with four slots per worker, and the size that the policy suggests for it."""
    scene = SignalsHarness()
    scene.workers = workers
    scene.runs = {Lane("p", "shell"): LaneRunCounts(running, sum(each.waiting for each in workers))}
    scene.depth(ready, cls, oldest=timedelta(minutes=1) if ready else None)
    view, rules = scene.signals.view("p"), sizing.SizingRules(maximum=50, per_unit=per_unit, slots_per_unit=4)
    decision = sizing.decide(view.signals, rules, current=len(workers), history=sizing.History(), now=0)
    return view.load, decision.suggested


@pytest.mark.parametrize(
    "state",
    [{"pressure": ("memory",)}, *({"limits": {"shell": Room(0, limit)}} for limit in Limit)],
    ids=["pressure", *Limit],
)
def test_pool_that_is_full_of_waiting_runs_grows_and_keeps_its_workers(state):
    full = [worker(name, busy=0, waiting=9, **state) for name in "abc"]
    assert suggest(full, ready=1) == (13, 4)
    assert suggest(full, ready=1, per_unit=20)[1] == 4
    assert suggest([*full, worker("new")], running=1) == (13, 4)
    assert suggest([*full, worker("new", busy=0)]) == (12, 3)


def test_limit_on_a_profile_without_work_blocks_nothing():
    one = worker("a", profiles=("shell", "large"), limits={"large": Room(0, Limit.MEMORY)})
    assert suggest([one], running=1) == (1, 1)


def test_pool_tries_one_more_worker_when_empty_workers_accept_nothing():
    sick = [worker(name, busy=0, pressure=("blobs",)) for name in "abc"]
    assert [suggest(sick[:count], ready=1) for count in (1, 2, 3)] == [(5, 2)] * 3
    assert suggest(sick)[0] == 0


def test_pool_grows_only_while_cordons_keep_a_run_waiting():
    closed = [worker(name, busy=0, cordoned=True) for name in "ab"]
    assert suggest(closed, ready=1) == (9, 3)
    assert suggest([*closed, worker("new", busy=0)], ready=1) == (1, 1)
    assert suggest(closed)[0] == 0
    assert suggest([worker("a", busy=0, cordoned=True, draining=True)], ready=1) == (1, 1)


def test_each_suspect_needs_its_own_worker():
    first, second, third = (worker(name, suspects=1) for name in "abc")
    assert suggest([first], running=1, ready=2, cls=ReadyClass.SUSPECT) == (9, 3)
    assert suggest([first, second, third], running=3) == (9, 3)
    assert suggest([worker("a")], running=1, ready=1, cls=ReadyClass.SUSPECT) == (2, 1)


def test_broken_new_workers_do_not_make_a_full_pool_grow_further():
    full = [worker(f"w{number}", busy=4) for number in range(30)]
    sick = [worker(name, busy=0, pressure=("blobs",)) for name in "ab"]
    assert suggest([*full, *sick], running=120, ready=1)[1] == 32


def test_large_running_run_does_not_block_slots_that_smaller_runs_can_use():
    scene = SignalsHarness()
    scene.workers = [
        worker(name, profiles=("shell", "large"), limits={"large": Room(0, Limit.MEMORY)}) for name in "ab"
    ]
    scene.runs = {Lane("p", "shell"): LaneRunCounts(1), Lane("p", "large"): LaneRunCounts(1)}
    assert scene.signals.view("p").load == 2
    scene.ready.append(LaneDepth(Lane("p", "large"), INTERACTIVE, 1))
    assert scene.signals.view("p").load == 9
