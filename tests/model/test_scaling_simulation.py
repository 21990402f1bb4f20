"""Test the scaling policy on a simulated fleet with 45 s pod starts, varied loads and leader failures."""

from dataclasses import replace
from datetime import timedelta

import pytest

from benchmarks.scaling_sim import PODS, SCENES, plot, summarize_simulation
from benchmarks.scaling_world import Fleet, Scenario, SimulationResult

SEEDS = (1, 2, 3)
AT_ONCE = timedelta(seconds=0)


def simulate(name: str, seed: int = 1, **changes: object) -> tuple[Scenario, SimulationResult]:
    scene = replace(SCENES[name], seed=seed, **changes)  # type: ignore[arg-type]
    return scene, Fleet(scene).play()


def sizes_at(course: SimulationResult, begin: float, end: float) -> set[int]:
    return {sample.desired for sample in course.samples if begin <= sample.at < end}


@pytest.mark.parametrize("name", sorted(SCENES))
def test_scaling_spares_busy_pods_and_respects_bounds(name: str) -> None:
    scene, course = simulate(name)
    assert course.actions
    assert not any(course.ended_with)
    assert all(0 <= to <= PODS.maximum for _, _, to, _ in course.actions)
    for sample in course.samples:
        assert sample.actual >= sample.running  # Every running agent has a pod.
    gone = sum(size for _, size, to, _ in course.actions if to < size)
    assert gone == 0 or course.ended_with
    assert summarize_simulation(course, scene)["pods_ended_with_runs"] == 0


@pytest.mark.parametrize("seed", SEEDS)
def test_a_step_up_down_and_up_takes_at_most_six_changes(seed: int) -> None:
    _, course = simulate("step", seed)
    until_the_second_top = [action for action in course.actions if action[0] < 1_860]
    assert len(until_the_second_top) <= 6
    assert course.turns == 3  # up, down, up, down
    assert sizes_at(course, 100, 660) == sizes_at(course, 1_300, 1_860) == {100}  # Reached directly, then stable.
    assert 0 in sizes_at(course, 1_200, 1_260)  # An idle pool scales to zero.
    assert all(sample.actual >= 100 for sample in course.samples if 130 <= sample.at < 660)


@pytest.mark.parametrize("seed", SEEDS)
def test_size_converges_without_windows_or_cooldowns(seed: int) -> None:
    """Windows and cooldowns provide stability but are not needed for correctness."""
    eager = replace(PODS, up_window=1, down_window=1, up_cooldown=AT_ONCE, down_cooldown=AT_ONCE, memory=AT_ONCE)
    _, course = simulate("step", seed, rules=eager)
    assert not any(course.ended_with)
    assert sizes_at(course, 105, 600) == {100}
    assert sizes_at(course, 720, 1_260) == {0}


def test_ramp_causes_no_oscillation() -> None:
    _, course = simulate("ramp")
    assert course.turns == 1
    assert course.wait_p95() < 15
    largest_surplus = max(sample.desired - sample.load for sample in course.samples if sample.at < 900)
    assert largest_surplus <= 8  # two pods beyond what is wanted on the way up


def test_bursts_cause_no_extra_reversals() -> None:
    _, course = simulate("burst")
    assert course.turns <= 5  # three bursts: up and down each
    assert len(course.actions) <= 12


def test_diurnal_load_keeps_utilization_high() -> None:
    scene, course = simulate("diurnal")
    assert course.turns <= 4  # two days
    assert course.wait_p95() <= 1
    assert summarize_simulation(course, scene)["busy_share"] >= 0.85


@pytest.mark.parametrize("sessions", [0, 1, 7, 50, 100, 239])
def test_constant_load_changes_the_size_once(sessions: int) -> None:
    _, course = simulate("step", sessions=lambda _: float(sessions))
    assert len(course.actions) == (1 if sessions else 0)
    assert course.samples[-1].desired == -(-sessions // 4) * 4


@pytest.mark.parametrize("seed", SEEDS)
def test_random_arrivals_cause_little_oscillation(seed: int) -> None:
    """The load averages 50 concurrent runs of 2 minutes each."""
    scene, course = simulate("steady", seed)
    calm = [action for action in course.actions if action[0] > 900]
    assert len(calm) <= 40  # in 1¾ hours
    assert course.turns <= 16
    assert max(abs(to - size) for _, size, to, _ in calm) <= 3
    forgets = replace(PODS, memory=AT_ONCE)
    _, without = simulate("steady", seed, rules=forgets)
    assert course.turns <= without.turns


@pytest.mark.parametrize("seed", SEEDS)
def test_target_wait_is_met_with_oversubscribed_slots(seed: int) -> None:
    """Sizing by count allows two runs per slot. The p95 wait target must add capacity."""
    sharing = replace(PODS, per_unit=8, oldest_wait=timedelta(hours=1))
    wanted = replace(sharing, target_wait=timedelta(seconds=10))
    (_, left), (_, course) = simulate("steady", seed, rules=sharing), simulate("steady", seed, rules=wanted)
    assert late_p95(left) > 15
    assert late_p95(course) <= 10
    assert course.turns <= 10
    assert max(sample.desired for sample in course.samples) <= 2 * 55


def late_p95(course: SimulationResult) -> float:
    """Return the p95 wait of the second half of the runs."""
    late = sorted(course.waits[len(course.waits) // 2 :])
    return late[int(len(late) * 0.95)]


@pytest.mark.parametrize("seed", SEEDS)
def test_failover_and_registry_outage_interrupt_no_run(seed: int) -> None:
    """The leader and the registry each fail during growth, at peak load and around scale-down."""
    scene, course = simulate("failover", seed)
    assert not any(course.ended_with)
    assert sizes_at(course, 100, 660) == {100}  # Unchanged by restarts and outages.
    for at, size, to, _ in course.actions:
        blind = any(begin <= at < end for begin, end in scene.blind)
        assert to > size or not blind
        assert not any(begin <= at < end for begin, end in scene.outages)
    assert sizes_at(course, 1_320, 1_860) == {100}  # Scale-up works without the registry.
    first_down = next(at for at, size, to, _ in course.actions if to < size)
    assert first_down >= 960 + 60 * scene.tick - scene.tick  # The window restarts after an outage.


def test_crash_looping_controller_never_scales_down() -> None:
    """A controller that restarts every 20 s never has enough history to scale down."""
    falls = tuple((at, at + 5.0) for at in range(0, 2_280, 20))
    _, course = simulate("step", outages=falls)
    assert all(to > size for _, size, to, _ in course.actions)
    assert not course.ended_with


def test_the_plot_shows_all_three_lines() -> None:
    _, course = simulate("step")
    drawn = plot(course, "step")
    assert all(f">{name}</text>" in drawn for name in ("load", "desired", "actual"))
    assert drawn.count("<path") == 3


@pytest.mark.parametrize("seed", SEEDS)
def test_dead_pods_get_substitutes_and_the_pool_shrinks_beside_them(seed: int) -> None:
    _, course = simulate("nodes", seed)
    assert max(course.waits) < 180
    assert {sample.actual for sample in course.samples if 2_600 <= sample.at < 3_000} == {4}
    assert course.samples[-1].desired == 4
