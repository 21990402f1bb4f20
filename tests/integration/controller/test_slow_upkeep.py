"""Slow work must neither depose the leader nor keep it from recovering runs."""

import threading
from collections import Counter
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.bootstrap.controller import declare_feature_duties
from oah.bootstrap.maintenance.jobs import create_job_queue
from oah.controller.process import create_controller
from oah.controller.queue_duties import QueueDuties
from oah.resources.process import open_adapters
from oah.runtime.duties import Duty
from oah.runtime.group import ComponentGroup
from oah.settings import Settings
from tests.support import eventually

TICK = timedelta(milliseconds=20)
RECOVERING = {"check_clocks", "check_epoch", "recover_expired_leases"}
ESSENTIAL_THREADS = {"leader", "ping", "promote", "relay", "schedules", "scale-default"}

pytestmark = pytest.mark.parametrize("make_world", ["memory"], indirect=True)


@pytest.fixture
def resources(sqlite_url, tmp_path):
    """Provide the adapters of a controller that has every feature."""
    (tmp_path / "homes").mkdir()
    options = {"homes_dir": tmp_path / "homes", "tracing": {"endpoint": "http://127.0.0.1:1"}}
    settings = Settings(database_url=sqlite_url, redis_url="memory://", data_dir=tmp_path / "data", **options)
    with closing(open_adapters(settings, {}, process="controller")) as opened:
        yield opened


class Controller:
    """The threads of a controller on a world's simulated time. Only the duties in `RECOVERING` do their work."""

    def __init__(self, world, resources):
        context = world.leaders[0].context
        rules = replace(context.rules, leader_lease=world.lease)
        self._world = world
        self._passes = Counter()
        self._context = replace(context, rules=rules, telemetry=resources.telemetry)
        self._queue = QueueDuties(self._context)
        features = declare_feature_duties(resources, rules, create_job_queue(resources))
        self.duties = [
            each if each.name in RECOVERING else replace(each, work=lambda _: None)
            for each in (*self._queue.declare(), *features)
        ]

    @contextmanager
    def blocking(self, blocked):
        """Yield the leadership once the duty hangs."""
        entered, released = threading.Event(), threading.Event()

        def hang(progress):
            entered.set()
            released.wait()

        duties = [replace(each, work=hang, every=TICK) if each is blocked else each for each in self.duties]
        for thread in {each.thread for each in duties if each.thread.is_essential}:
            duties.append(
                Duty("count", lambda _, name=thread.name: self._passes.update([name]), every=TICK, thread=thread)
            )
        components = create_controller(self._context, self._queue, duties)
        group = ComponentGroup(components, clock=self._world.clock)
        group.start()
        try:
            eventually(entered.is_set, within=60, description=blocked.name)
            yield components[-1]
        finally:
            released.set()
            assert group.stop(timedelta(seconds=30)) == []
        assert group.failure is None

    def pass_a_lease(self, leadership, threads):
        """Advance the time in steps. The given threads must finish a pass after each."""
        for _ in range(5):
            self._world.shift += self._world.lease.total_seconds() / 4
            self._await_passes(leadership, threads)
            leadership.campaign()

    def _await_passes(self, leadership, threads):
        before = {thread: self._passes[thread] for thread in threads}

        def have_passed():
            return all(self._passes[thread] > before[thread] + 1 for thread in threads)

        eventually(lambda: have_passed() or not leadership.is_leader(), within=60, every=0.01)


def test_lost_run_is_recovered_while_any_optional_duty_hangs(make_world, resources):
    world = make_world()
    controller = Controller(world, resources)
    assert {each.thread.name for each in controller.duties if each.thread.is_essential} == ESSENTIAL_THREADS
    optional = [each for each in controller.duties if not each.thread.is_essential]
    assert {"export_traces", "measure_queues", "delete_shared_homes"} < {each.name for each in optional}
    run = world.submit(world.sessions[0]).run.id
    for duty in optional:
        world.workers["w1"].claim()
        world.workers["w1"].start()
        world.kill("w1")
        world.advance(world.lease / world.second + 1)
        with controller.blocking(duty) as leadership:
            assert world.store.runs.get_run(run, None).status == "running", "a new leader waits for one lease"
            controller.pass_a_lease(leadership, ESSENTIAL_THREADS)
            assert world.store.runs.get_run(run, None).status == "queued", duty.name
            assert leadership.is_leader(), duty.name
            delay = resources.telemetry.value("oah_duty_delay_seconds", duty=duty.name, loop=duty.thread.name)
            assert delay > world.lease.total_seconds()


@pytest.mark.parametrize("name", ["fire_schedules", "scale_pool", "recover_expired_leases"])
def test_leader_resigns_while_an_essential_duty_hangs(make_world, resources, name):
    world = make_world()
    controller = Controller(world, resources)
    [duty] = [each for each in controller.duties if each.name == name]
    with controller.blocking(duty) as leadership:
        controller.pass_a_lease(leadership, ESSENTIAL_THREADS - {duty.thread.name})
        eventually(lambda: not leadership.is_leader() and world.broker.leader() is None, within=60)
