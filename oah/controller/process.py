"""Assemble the controller from leader election, the threads of the leader's duties and a probe server.

Several controllers may run, with one as leader and the rest on standby. All leader work remains safe if two lead at
once.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict
from datetime import timedelta
from functools import partial
from typing import Any

from oah.controller.context import ControllerContext, ProbeConfig
from oah.controller.queue_duties import RECOVERY, QueueDuties
from oah.controller.rest import RESTING_DUTIES, Rest
from oah.errors import EpochMismatch, OahError
from oah.runtime.component import Component
from oah.runtime.duties import GAUGES, Duty, DutyRunner, DutyThread
from oah.runtime.leadership import Leadership
from oah.runtime.loop import Loop
from oah.runtime.probe import ProbeServer

_REBUILD_POLL = timedelta(milliseconds=250)


class _LeaderLoops:
    """Runs one loop for each thread of duties, and calls their hooks when leadership changes."""

    def __init__(self, context: ControllerContext, queue: QueueDuties, duties: Sequence[Duty]) -> None:
        self._context = context
        self._queue = queue
        self._upkeep_from = context.clock.monotonic() + context.upkeep_delay.total_seconds()
        self.leadership = Leadership(
            context.election or context.broker,
            context.holder,
            clock=context.clock,
            lease=context.rules.leader_lease,
            renew=context.rules.leader_renew,
            telemetry=context.telemetry,
            on_gain=self._on_gain,
            on_loss=self._on_loss,
            cut_off_since=lambda: queue.clocks.cut_off_since,
        )
        # This needs no store, and it must continue while an optional thread hangs.
        measure_delays = Duty(
            "measure_duty_delays",
            lambda _: self._export_delays(),
            every=context.rules.measure_every,
            thread=RECOVERY,
            on_loss=lambda: context.telemetry.remove_gauge("oah_duty_delay_seconds"),
        )
        self._rest = Rest(context.store.activity, context.clock, on_wake=self._wake_all)
        self._duties = [*self._insert_work_check(duties), measure_delays]
        self._runners = {
            thread: DutyRunner(
                [each for each in self._duties if each.thread == thread],
                self.leadership,
                context.clock,
                rests=lambda duty: self._rest.includes(duty.name),
            )
            for thread in dict.fromkeys(each.thread for each in self._duties)
        }
        self._loops = {thread: self._create_loop(thread) for thread in self._runners}
        context.before_scrapes(lambda: self._rest.prepare_scrape(is_leader=self.leadership.is_leader()))

    def components(self) -> list[Component]:
        """Return the loops, followed by leader election so that they are running before leadership is gained."""
        return [*self._loops.values(), self.leadership]

    def _insert_work_check(self, duties: Sequence[Duty]) -> list[Duty]:
        """Add the duty that queries SQL for work.

        It comes right after the prerequisites, so that recovery can act on new work in the same pass.
        """
        every = min(duty.every for duty in duties if duty.name in RESTING_DUTIES)
        check = Duty("check_for_work", lambda _: self._rest.check(), every=every, thread=RECOVERY)
        first = [duty for duty in duties if duty.is_prerequisite]
        return [*first, check, *(duty for duty in duties if not duty.is_prerequisite)]

    def _wake_all(self) -> None:
        for loop in self._loops.values():
            loop.wake()

    def _on_gain(self) -> None:
        self._rest.end()
        # An outage of a store is no reason for a new pause of recovery, because the clock readings have continued.
        if not self.leadership.was_cut_off:
            self._queue.clocks.begin()
        for duty in self._duties:
            duty.on_gain()
        for thread, runner in self._runners.items():
            runner.restart()
            if thread.wakes_on_gain:
                self._loops[thread].wake()

    def _on_loss(self) -> None:
        for duty in self._duties:
            duty.on_loss()

    def _run_pass(self, thread: DutyThread) -> timedelta | None:
        if not self.leadership.is_leader():
            if thread == RECOVERY:
                self._stand_by()
            return None
        if not thread.is_essential and (seconds := self._upkeep_from - self._context.clock.monotonic()) > 0:
            return timedelta(seconds=seconds)
        if not self._queue.can_run(thread):
            return _REBUILD_POLL
        try:
            with self._rest.track_measuring() if thread == GAUGES else nullcontext():
                return self._runners[thread]()
        except OahError as error:
            if thread == RECOVERY:  # The pass may not have reached the query for work.
                self._rest.end()
            if isinstance(error, EpochMismatch):
                self._context.epochs.refresh()
            raise

    def _stand_by(self) -> None:
        """Check that this process could lead."""
        was_cut_off = self._queue.clocks.cut_off_since is not None
        self._queue.clocks.observe()
        if was_cut_off:
            self.leadership.wake()

    def _export_delays(self) -> None:
        for thread, runner in self._runners.items():
            for duty, seconds in runner.list_delays():
                self._context.telemetry.gauge("oah_duty_delay_seconds", seconds, duty=duty.name, loop=thread.name)

    def _create_loop(self, thread: DutyThread) -> Loop:
        return Loop(
            thread.name,
            partial(self._run_pass, thread),
            interval=self._runners[thread].interval,
            backoff=thread.backoff,
            clock=self._context.clock,
            telemetry=self._context.telemetry,
            chance=self._context.ids.random_fraction,
        )


def create_controller(context: ControllerContext, queue: QueueDuties, duties: Sequence[Duty]) -> list[Component]:
    """Build the controller's components in start order. `duties` are those of `queue` and of the features."""
    leader_loops = _LeaderLoops(context, queue, duties)
    components = leader_loops.components()
    if context.endpoint is not None:
        components.append(_create_probe_server(context, context.endpoint, leader_loops.leadership))
    return components


def _create_probe_server(context: ControllerContext, endpoint: ProbeConfig, leadership: Leadership) -> ProbeServer:
    election = context.election or context.broker
    checks: dict[str, Callable[[], object]] = {
        "database": context.store.check,
        "redis": endpoint.check_redis or context.broker.check,
    }
    if election is not context.broker:
        checks["election"] = election.leader

    def reasons() -> list[str]:
        failures = []
        for name, check in checks.items():
            try:
                check()
            except OahError as error:
                failures.append(f"{name}: {error.message}")
        return failures

    def decisions() -> dict[str, Any]:
        return {"items": [asdict(each) for each in context.decisions.recent()], "next_cursor": None}

    def controller() -> dict[str, Any]:
        election = context.election or context.broker
        return {"holder": context.holder, "leader": election.leader(), "leads": leadership.is_leader()}

    return ProbeServer(
        host=endpoint.host,
        port=endpoint.port,
        setting="OAH_CONTROLLER__PORT",
        reasons=reasons,
        metrics=endpoint.metrics,
        pages={"/decisions": decisions, "/controller": controller},
    )
