"""Play the same workloads with circuit breakers on and off, and compare the outcomes."""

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
from oah.core.model.runs.error_owners import Owner, get_fault
from tests.support.harnesses.outage_world import SLOTS, TICK, Job, Outage, OutageWorld, VirtualClock, Workload
from tests.support.harnesses.store_driver import StoreDriver

DELAY = 90
ONE_WORKER = {"only": 4}
BLIP = Outage(end=TICK)
GENERAL_FAULTS = {
    "outage": ("provider_unavailable",),
    "subscription limit": ("provider_quota",),
    "rate limit": ("provider_rate_limit",),
    "alternating": ("provider_unavailable", "provider_authentication"),
}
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
def test_general_fault_fails_three_runs_of_a_backlog(play, codes, runs, sessions):
    workload = Workload(jobs=backlog(runs, sessions=sessions, seconds=TICK), outages=[Outage(end=20, codes=codes)])
    results = play(workload)
    assert (count_outside_failures(results.codes), results.blamed_workers) == (3, set())


@pytest.mark.parametrize(("codes", "runs"), vary_size(HOST_FAULTS, default="broken DNS"))
def test_broken_host_is_named_and_holds_no_run(play, codes, runs):
    results = play(Workload(jobs=backlog(runs), outages=[Outage(codes=codes, worker="small")]))
    assert (count_outside_failures(results.codes), results.blamed_workers) == (2, {"small"})
    assert not any(results.held_seconds)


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


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(2, 30))])
def test_no_run_fails_because_it_was_held(play, seed):
    workload = mix_workload(seed)
    on, off = play(workload), play(workload, 0)
    for job, code, held in zip(workload.jobs, on.codes, on.held_seconds, strict=True):
        assert held <= (0 if job.has_limit else DELAY + TICK), job
        if code is not None and get_fault(code).owner is Owner.TASK:
            assert job.fails_itself or job.deadline, job
    assert count_outside_failures(on.codes) <= len(workload.outages) * 5
    assert on.blamed_workers <= {outage.worker for outage in workload.outages}
    # A run that a breaker has saved from one fault may be among the three that reveal the next.
    assert count_outside_failures(on.codes) <= max(count_outside_failures(off.codes), len(workload.outages) * 3)
