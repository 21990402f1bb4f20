"""Tests for resource pressure thresholds and hysteresis."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.fleet import pressure
from oah.core.policy.fleet.pressure import Pressure, PressureRules, Resource, Usage, evaluate_pressure

RULES = PressureRules(memory=0.9, load=4.0, disk=0.95, hysteresis=0.1, hold=timedelta(seconds=10))
readings = st.one_of(st.none(), st.floats(0, 1.2))


def after(*memory: float | None, every: float = 5.0) -> list[bool]:
    """Return whether memory is under pressure after each sample."""
    pressure, reports = Pressure(), []
    for number, figure in enumerate(memory):
        pressure = evaluate_pressure(Usage(memory=figure), RULES, pressure, now=number * every)
        reports.append(bool(pressure))
    return reports


def test_pressure_starts_at_threshold_and_ends_with_hysteresis() -> None:
    assert after(0.89, 0.9, 0.89, 0.82, 0.81, 0.8) == [False, True, True, True, True, False]


def test_pressure_lasts_for_minimum_duration() -> None:
    assert after(0.95, 0.1, 0.1) == [True, True, False]


def test_usage_within_hysteresis_band_keeps_state() -> None:
    assert after(0.85, 0.89, 0.85) == [False, False, False]
    assert after(0.91, *[0.85] * 20) == [True] * 21


def test_missing_measurement_clears_pressure() -> None:
    assert after(0.95, None, 0.95) == [True, False, True]


def test_resources_are_tracked_independently() -> None:
    full = evaluate_pressure(Usage(memory=0.99, load=9.0, disk=0.99), RULES, Pressure(), now=0.0)
    assert full.names == ("memory", "load", "disk")
    rest = evaluate_pressure(Usage(memory=0.1, load=9.0, disk=0.1), RULES, full, now=60.0)
    assert (rest.names, rest.since) == (("load",), {Resource.LOAD: 0.0})


def test_zero_threshold_disables_check() -> None:
    off = PressureRules(memory=0, load=0, disk=0)
    assert not evaluate_pressure(Usage(memory=1.0, load=99.0, disk=1.0), off, Pressure(), now=0.0)


@given(st.lists(readings, max_size=60), st.floats(0.1, 5))
def test_pressure_never_flaps(samples: list[float | None], every: float) -> None:
    pressure, changes = Pressure(), [-1e9]
    for number, figure in enumerate(samples):
        now = number * every
        new = evaluate_pressure(Usage(disk=figure), RULES, pressure, now=now)
        if bool(new) and not pressure:
            assert figure is not None and figure >= RULES.disk
            changes.append(now)
        if not new and pressure and figure is not None:
            assert now - changes[-1] >= RULES.hold.total_seconds()
            assert figure < RULES.disk * (1 - RULES.hysteresis)
        pressure = new


def test_idle_worker_on_a_busy_laptop_takes_runs_unless_thresholds_are_explicit() -> None:
    laptop = Usage(memory=0.94, memory_free=1 << 30, disk=0.97, disk_free=15 << 30)
    full = Usage(memory=0.99, memory_free=1 << 20, disk=0.99, disk_free=1 << 20)
    defaults = PressureRules(soft=frozenset(Resource))
    assert not evaluate_pressure(laptop, defaults, Pressure(), now=0, idle=True)
    for usage, rules, idle in ((laptop, defaults, False), (laptop, PressureRules(), True), (full, defaults, True)):
        assert evaluate_pressure(usage, rules, Pressure(), now=0, idle=idle).names == ("memory", "disk")


@pytest.mark.parametrize(
    ("free", "pressed"),
    [
        ({}, ("memory", "disk")),
        ({"memory_free": pressure.RUN_MEMORY_BYTES, "disk_free": pressure.RUN_DISK_BYTES - 1}, ("disk",)),
        ({"memory_free": pressure.RUN_MEMORY_BYTES - 1, "disk_free": pressure.RUN_DISK_BYTES}, ("memory",)),
    ],
)
def test_idle_worker_ignores_a_soft_threshold_only_with_room_for_a_run(free, pressed):
    usage = pressure.Usage(memory=1, disk=1, load=100, **free)
    rules = pressure.PressureRules(soft=frozenset(pressure.Resource))
    assert pressure.evaluate_pressure(usage, rules, pressure.Pressure(), now=0, idle=True).names == pressed
