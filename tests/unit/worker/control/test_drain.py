"""Tests for drain deadlines and the outcome of unfinished runs."""

from dataclasses import dataclass, field
from datetime import timedelta

import pytest

from oah.core.model.fleet.drain import AtDeadline, DrainOptions, parse_drain_options
from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.runs.run import ReadyClass
from oah.worker.control.drain import UNLIMITED_GRACE, DrainController, interrupt_assignments, resolve_shutdown_grace
from oah.worker.state.assignments import (
    Assignment,
    Drain,
    LeaseLost,
    Sleep,
)
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, fence, started

T = ClaimToken("f" * 32)
SECOND = timedelta(seconds=1)


def assignment() -> Assignment:
    of = fence()
    return Assignment(started(SessionId(of.session_id), T), of, ReadyClass.INTERACTIVE)


@dataclass
class DrainHarness:
    """Worker with one run and a one-second drain grace. `settings` is the default deadline action."""

    settings: AtDeadline = AtDeadline.REQUEUE
    clock: ManualClock = field(default_factory=ManualClock)
    running: list[Assignment] = field(default_factory=lambda: [assignment()])
    messages: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        parts = context(ScriptedStore(), Scripted(), clock=self.clock, on_drain=lambda: self.messages.append("over"))
        object.__setattr__(parts.rules, "drain_then", self.settings)
        self.drains = build(
            DrainController,
            parts,
            working=lambda: self.running,
            empty=lambda: not self.running,
            stop_claims=lambda: self.messages.append("no claims"),
            end_parked=lambda: None,
            end_waiting=lambda then: self.messages.append(f"waiting: {then}"),
        )

    def after(self, seconds: float) -> Assignment:
        self.clock.seconds += seconds
        self.drains()
        return self.running[0]


def test_runs_are_released_at_deadline() -> None:
    place = DrainHarness()
    place.drains.begin(DrainOptions(timedelta(seconds=5)))
    assert not place.after(4.9).is_stopped() and place.messages == []
    run = place.after(0.2)
    assert run.stop_request == Drain()
    assert place.messages == ["no claims", "waiting: None"]
    place.running.clear()
    place.drains()
    place.drains()
    assert place.messages[2:] == ["over"]


def test_missed_deadline_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    place = DrainHarness()
    place.drains.begin(DrainOptions(timedelta(seconds=5), AtDeadline.WAIT))
    assert not any(place.after(2).is_stopped() for _ in range(4)) and place.messages == []
    assert [each.getMessage() for each in caplog.records] == ["the drain deadline has passed; 1 runs are still active"]


def test_omitted_drain_options_use_settings() -> None:
    place = DrainHarness(settings=AtDeadline.FAIL)
    place.drains.begin(DrainOptions())
    assert not place.after(0.9).is_stopped()
    run = place.after(0.2)
    assert run.stop_request == Drain(AtDeadline.FAIL)


def test_later_drain_replaces_earlier_one() -> None:
    place = DrainHarness()
    place.drains.begin(DrainOptions(timedelta(seconds=1), AtDeadline.FAIL))
    place.clock.seconds += 0.9
    place.drains.begin(DrainOptions(timedelta(seconds=1), AtDeadline.WAIT, stay=True))
    assert not place.after(1000).is_stopped()
    place.running.clear()
    place.drains()
    assert place.messages == []
    place.drains.begin(DrainOptions(timedelta(0)))
    place.drains()
    assert place.messages == ["over"]


@pytest.mark.parametrize("setting", AtDeadline)
@pytest.mark.parametrize("command", [None, *AtDeadline])
def test_signal_requeues_only_if_no_option_says_otherwise(setting: AtDeadline, command: AtDeadline | None) -> None:
    place = DrainHarness(settings=setting)
    if command is not None:
        place.drains.begin(DrainOptions(then=command))
    assert place.drains.requeues_on_signal is (setting is AtDeadline.REQUEUE and command is not AtDeadline.FAIL)


def test_cancelled_drain_releases_no_runs() -> None:
    place = DrainHarness()
    place.drains.begin(DrainOptions(timedelta(seconds=1)))
    place.drains.end()
    assert not place.after(1000).is_stopped() and not place.drains.active


def test_first_deadline_action_is_kept() -> None:
    first, second = assignment(), assignment()
    interrupt_assignments([first], AtDeadline.FAIL)
    interrupt_assignments([first, second], AtDeadline.REQUEUE)
    assert (first.stop_request.action, second.stop_request.action) == (AtDeadline.FAIL, AtDeadline.REQUEUE)


def test_only_a_lost_lease_overrides_an_earlier_stop() -> None:
    run = assignment()
    assert [run.stop(each) for each in (Sleep("call"), Drain(), LeaseLost(), Drain())] == [True, False, True, False]
    assert run.is_lost()


def test_drain_options_round_trip() -> None:
    for options in (DrainOptions(), DrainOptions(SECOND), DrainOptions(SECOND / 2, AtDeadline.WAIT, stay=True)):
        assert parse_drain_options(options.to_payload()) == options
    assert parse_drain_options({"then": "explode", "deadline_ms": "soon", "stay": "yes"}) == DrainOptions()


def test_signal_grace_is_unlimited_only_in_wait_mode() -> None:
    assert resolve_shutdown_grace(AtDeadline.REQUEUE, SECOND) == SECOND
    assert resolve_shutdown_grace(AtDeadline.WAIT, SECOND) == UNLIMITED_GRACE
