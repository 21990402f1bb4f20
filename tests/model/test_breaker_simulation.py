"""Play the same workloads with circuit breakers on and off, and compare the outcomes and the delays."""

import itertools
import random
import shutil
import time
from contextlib import closing
from dataclasses import replace

import pytest

from oah.adapters.embedded.memory import start_memory
from oah.adapters.redis.factory import open_broker
from oah.adapters.sql.store import open_store
from oah.core.model.runs.error_owners import Owner, get_fault, list_codes
from oah.core.policy.recovery.lost_runs import Strategy
from tests.support.harnesses.outage_world import SLOTS, TICK, Job, Outage, OutageWorld, VirtualClock, Workload
from tests.support.harnesses.store_driver import StoreDriver

DELAY = 90
DEFAULT_DELAY = 1800
MAX_LAG = 180
"""The seconds by which breakers may delay a run that would succeed."""
ONE_WORKER = {"only": 4}
BLIP = Outage(end=TICK)
GENERAL_FAULTS = {
    "outage": ("provider_unavailable",),
    "subscription limit": ("provider_quota",),
    "rate limit": ("provider_rate_limit",),
    "alternating": ("provider_unavailable", "provider_authentication"),
}
PEER = {"peer": 3}
FLEETS = ("one worker", "free peer", "full peer", "newly full peer")
STRATEGIES = (Strategy.REQUEUE_RUNNING, Strategy.FAIL)
HOST_FAULTS = {"broken DNS": ("provider_unavailable",), "crashing program": ("agent_not_ready",)}


@pytest.fixture(scope="module")
def empty_database(tmp_path_factory):
    path = tmp_path_factory.mktemp("breakers") / "empty.db"
    with closing(open_store(f"sqlite:///{path}")) as store:
        store.migrate()
    return path


@pytest.fixture
def play(empty_database, tmp_path, monkeypatch):
    """Return a function that plays a workload on new stores, whose clocks are virtual."""
    clock = VirtualClock()
    monkeypatch.setattr(time, "time_ns", clock.time_ns)
    monkeypatch.setattr(time, "time", clock.monotonic)
    numbers = itertools.count()

    def play_workload(workload, delay=DELAY):
        url = f"sqlite:///{shutil.copy(empty_database, tmp_path / f'{next(numbers)}.db')}"
        with closing(open_store(url)) as store, closing(open_broker("memory://", server=start_memory())) as broker:
            return OutageWorld(StoreDriver(store, url), broker, clock, workload, delay).play()

    return play_workload


def backlog(runs, *, sessions=None, name="s", **fields):
    return [Job(session=f"{name}{number % (sessions or runs):03}", **fields) for number in range(runs)]


def count_outside_failures(codes):
    return sum(code is not None and get_fault(code).is_platform and code != "start_timeout" for code in codes)


@pytest.mark.parametrize(
    ("urgent", "cap"), [(backlog(2, deadline=44, seconds=36), None), (backlog(4, start_timeout=44, seconds=36), 2)]
)
def test_runs_with_limits_complete_after_a_blip_as_they_do_without_breakers(play, urgent, cap):
    jobs = backlog(3, name="blip") + [replace(job, at=3 * TICK) for job in urgent]
    workload = Workload(jobs=jobs, outages=[Outage(end=2 * TICK)], cap=cap, slots=ONE_WORKER)
    assert play(workload).codes[3:] == play(workload, 0).codes[3:] == [None] * len(urgent)


@pytest.mark.release
def test_blip_leaves_a_capped_backlog_its_whole_delay(play):
    outages = [Outage(end=3 * TICK), Outage(start=130, end=170, codes=("provider_authentication",))]
    results = play(Workload(jobs=backlog(24), outages=outages, cap=1, slots=ONE_WORKER))
    assert count_outside_failures(results.codes) == 6


def vary_size(cases, *, default):
    """Give each case a backlog of 100 in the release suite, and one of them a backlog of 30 in this one."""
    long = [pytest.param(codes, 100, id=f"{name}-100", marks=pytest.mark.release) for name, codes in cases.items()]
    return [pytest.param(cases[default], 30, id=f"{default}-30"), *long]


@pytest.mark.parametrize("sessions", [None, 2])
@pytest.mark.parametrize(("codes", "runs"), vary_size(GENERAL_FAULTS, default="alternating"))
def test_general_fault_fails_at_most_three_runs_of_a_backlog(play, codes, runs, sessions):
    workload = Workload(jobs=backlog(runs, sessions=sessions, seconds=TICK), outages=[Outage(end=20, codes=codes)])
    results = play(workload)
    assert count_outside_failures(results.codes) <= 3
    assert not results.blamed_workers


@pytest.mark.release
@pytest.mark.parametrize(("codes", "runs"), vary_size(HOST_FAULTS, default="broken DNS"))
@pytest.mark.parametrize("seconds", [12, pytest.param(120, marks=pytest.mark.release)])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_broken_host_is_named_and_fails_few_runs(play, codes, runs, seconds, strategy):
    jobs = backlog(runs if seconds < 60 else 24, seconds=seconds)
    workload = Workload(jobs=jobs, outages=[Outage(codes=codes, worker="small")], strategy=strategy)
    results = play(workload, DEFAULT_DELAY)
    had_started = 2 * SLOTS["small"]  # Two slots need two rounds for three failures.
    assert count_outside_failures(results.codes) <= (had_started + 5 if strategy is Strategy.FAIL else 3)
    assert (results.blamed_workers, results.unexplained) == ({"small"}, set())


def fill_peer(workload, *, since):
    """Add a peer whose slots fill with endless runs, `since` seconds before the workload begins."""
    endless = backlog(PEER["peer"], name="endless", seconds=10**6, is_background=True)
    jobs = [replace(job, at=job.at + since) for job in workload.jobs]
    outages = [replace(each, start=each.start + since, end=each.end + since) for each in workload.outages]
    return replace(workload, jobs=jobs + endless, outages=outages, slots=PEER | workload.slots)


def vary_fleet(workload, fleet):
    if fleet == "one worker":
        return replace(workload, slots=ONE_WORKER)
    if fleet == "free peer":
        return workload
    return fill_peer(replace(workload, slots=ONE_WORKER), since=10 if fleet == "newly full peer" else 70)


def in_release(*values):
    return pytest.param(*values, marks=pytest.mark.release)


def list_batches():
    """Yield a batch of 16 for each error code beside a free and a full peer, and some batches of 100."""
    quick = {("provider_error", "full peer"), ("provider_unavailable", "full peer"), ("agent_not_ready", "free peer")}
    quick.add(("repository_failed", "full peer"))
    others = ("provider_error", "provider_context_too_long", "repository_failed", "setup_failed", "agent_not_ready")
    for case in itertools.product([*list_codes(lambda fault: fault.circuit), *others], FLEETS[1:3]):
        yield (pytest.param if case in quick else in_release)(*case, 16, 3, 20)
    for code, (fleet, pause) in itertools.product(
        ("provider_rate_limit", "agent_not_ready"), zip(FLEETS, (300, TICK) * 2, strict=True)
    ):
        yield in_release(code, fleet, 100, 12, pause)


@pytest.mark.release
@pytest.mark.parametrize(("defect", "fleet", "bad", "healthy", "pause"), list(list_batches()))
def test_healthy_runs_get_past_a_batch_that_always_fails(play, defect, fleet, bad, healthy, pause):
    jobs = backlog(healthy, name="healthy", at=pause) + backlog(bad, name="bad", defect=defect, is_background=True)
    workload = vary_fleet(Workload(jobs=jobs, outages=[], has_repository=defect.startswith("repository_")), fleet)
    on, off = play(workload, DEFAULT_DELAY), play(workload, 0)
    assert on.codes[:healthy] == [None] * healthy
    assert max(on.starts[each] - off.starts[each] for each in range(healthy)) <= MAX_LAG
    assert not on.unexplained


@pytest.mark.release
@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize(
    ("fleet", "runs", "duration"), [("full peer", 16, 100), *(in_release(each, 100, 600) for each in FLEETS)]
)
def test_rejected_key_is_named_and_its_backlog_follows_the_cure(play, fleet, runs, duration, strategy):
    outage = Outage(end=duration, codes=("provider_authentication",))
    workload = vary_fleet(Workload(jobs=backlog(runs, seconds=TICK), outages=[outage], strategy=strategy), fleet)
    results = play(workload, DEFAULT_DELAY)
    had_started = sum(slots for name, slots in workload.slots.items() if name not in PEER)
    assert count_outside_failures(results.codes) <= (had_started + 5 if strategy is Strategy.FAIL else 3)
    assert ("rejected_key", "model-key") in results.problems
    assert (results.unexplained, results.blamed_workers) == (set(), set())
    assert count_longest_wait(results, since=workload.outages[0].end) <= MAX_LAG + runs * TICK


@pytest.mark.release
@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("code", ["provider_authentication", "provider_unavailable"])
def test_fault_of_one_key_neither_blames_a_worker_nor_delays_another_key(play, code, strategy):
    filling = backlog(3, name="long", seconds=10**6, is_background=True)
    revoked = backlog(10, name="bad", key="revoked", at=TICK, is_background=True)
    last = backlog(1, name="last", at=10, seconds=10**6, is_background=True)
    jobs = backlog(3, name="good", at=40, seconds=60) + filling + revoked + last
    outages = [Outage(codes=(code,), key="revoked")]
    results = play(Workload(jobs=jobs, outages=outages, slots={"b": 4, "a": 4}, strategy=strategy), DEFAULT_DELAY)
    assert (results.starts[:3], results.blamed_workers) == ([40] * 3, set())
    assert {kind for kind, _ in results.problems} == {"rejected_key" if "auth" in code else "provider_outage"}


@pytest.mark.release
def test_rejected_key_keeps_its_name_beside_a_broken_worker_which_is_named_after_the_cure(play):
    outages = [Outage(worker="small"), Outage(end=200, codes=("provider_authentication",))]
    results = play(Workload(jobs=backlog(24), outages=outages), DEFAULT_DELAY)
    assert all(kinds == {"rejected_key"} for second, kinds in results.timeline if second <= 200)
    assert min(start for start in results.starts if start >= 200) <= 200 + 60 + TICK
    assert (results.blamed_workers, count_outside_failures(results.codes)) == ({"small"}, 3)


@pytest.mark.release
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_worker_whose_git_crashes_leaves_the_repository_to_a_full_peer_and_is_named(play, strategy):
    jobs = backlog(14, at=70, seconds=30) + backlog(3, name="long", seconds=200)
    outages = [Outage(codes=("repository_failed",), worker="only")]
    workload = Workload(jobs=jobs, outages=outages, slots=PEER | ONE_WORKER, strategy=strategy, has_repository=True)
    results = play(workload, DEFAULT_DELAY)
    assert count_outside_failures(results.codes) <= 5
    assert (results.blamed_workers, results.unexplained) == ({"only"}, set())


def count_longest_wait(results, *, since):
    """Return the longest time after second `since` for which one run was passed over beside a free slot."""
    return TICK * max(sum(second >= since for second in each) for each in results.passed_over)


def mix_workload(seed):
    """Mix a blip, a later fault, deep sessions, a cap, time limits and tasks that fail by themselves."""
    chance = random.Random(seed)
    sessions = chance.choice([3, 8, 24])
    jobs = [
        Job(session=f"s{number % sessions}", seconds=chance.randrange(4, 14), fails_itself=chance.random() < 0.2)
        for number in range(24)
    ]
    start = chance.randrange(10, 60, TICK)
    end = start + chance.randrange(TICK, 30, TICK)
    worker = chance.choice([None, None, *SLOTS])
    codes = chance.choice(list((HOST_FAULTS if worker else GENERAL_FAULTS).values()))
    for number in range(4):
        limit = {chance.choice(["deadline", "start_timeout"]): chance.randrange(20, 60)}
        jobs.append(Job(session=f"urgent{number}", at=chance.choice([4, end, end + 10]), **limit))
    outages = [BLIP, Outage(start=start, end=end, codes=codes, worker=worker)]
    return Workload(jobs=jobs, outages=outages, cap=chance.choice([None, None, 2, 4]))


@pytest.mark.release
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(2, 30))])
def test_no_run_fails_because_it_was_held(play, seed):
    workload = mix_workload(seed)
    on, off = play(workload), play(workload, 0)
    for job, code, held in zip(workload.jobs, on.codes, on.held_seconds, strict=True):
        assert held <= (0 if job.has_limit else DELAY + TICK), job
        if code is not None and get_fault(code).owner is Owner.TASK:
            assert job.fails_itself or job.deadline, job
    assert count_outside_failures(on.codes) <= len(workload.outages) * 5
    assert count_longest_wait(on, since=workload.outages[-1].end) <= MAX_LAG
    assert on.blamed_workers <= {outage.worker for outage in workload.outages}
    # A run that a breaker has saved from one fault may be among the three that reveal the next.
    assert count_outside_failures(on.codes) <= max(count_outside_failures(off.codes), len(workload.outages) * 3)
