"""Tests for deadman deadlines and stall detection, using simulated time."""

from oah.adapters.agents.host.deadman import TICK, Deadman


def make(**more: object) -> Deadman:
    deadman = Deadman(margin=1.0, now=100.0, used=0.0, **more)  # type: ignore[arg-type]
    deadman.add("a", 110.0)
    deadman.add("b", 120.0)
    return deadman


def test_agent_is_overdue_exactly_at_deadline() -> None:
    deadman = make()
    assert deadman.overdue(109.99) == []
    assert deadman.overdue(110.0) == [("a", "deadline")]


def test_extend_ignores_earlier_deadline_and_unknown_agent() -> None:
    deadman = make()
    deadman.extend("a", 105.0)
    deadman.extend("stranger", 105.0)
    assert deadman.deadlines == {"a": 110.0, "b": 120.0}
    deadman.extend("a", 130.0)
    assert deadman.overdue(121.0) == [("b", "deadline")]


def test_sleeps_to_the_next_decision_and_at_most_a_tick() -> None:
    deadman = make()
    assert deadman.plan_sleep(100.0) == TICK
    assert abs(deadman.plan_sleep(109.9) - 0.1) < 1e-6
    assert deadman.plan_sleep(111.0) == 0.0


def test_stall_detection_excludes_sleep_and_cpu_time() -> None:
    deadman = make()
    assert deadman.measure_stall(100.5, 0.0) == 0.0
    assert deadman.measure_stall(101.1, 0.0) > 0.5
    assert deadman.measure_stall(102.1, 0.6) == 0.0
    deadman.plan_sleep(102.1)
    assert deadman.measure_stall(102.8, 0.6) == 0.0


def test_stall_within_one_iteration_is_detected() -> None:
    deadman = make()
    deadman.plan_sleep(100.0)
    assert deadman.measure_stall(100.1, 0.0) == 0.0
    assert deadman.measure_stall(101.0, 0.0) > 0.0


def test_only_mark_started_after_freeze_resumes_agents() -> None:
    deadman = make()
    deadman.freeze(105.0)
    assert not deadman.try_thaw(104.9, 105.1)
    assert not deadman.try_thaw(105.0, 105.1)
    assert deadman.try_thaw(105.2, 105.4)
    assert deadman.overdue(106.5) == []


def test_frozen_agents_are_killed_after_three_margins_without_mark() -> None:
    deadman = make()
    deadman.freeze(105.0)
    assert deadman.overdue(107.9) == []
    assert deadman.plan_sleep(107.9) <= 0.1 + 1e-6
    assert not deadman.try_thaw(105.5, 108.1)
    assert sorted(deadman.overdue(108.0)) == [("a", "late"), ("b", "late")]


def test_retried_mark_resumes_agents() -> None:
    deadman = make()
    deadman.freeze(105.0)
    assert deadman.overdue(107.0) == []
    assert deadman.try_thaw(107.0, 107.5)


def test_second_freeze_needs_newer_mark_but_keeps_deadline() -> None:
    deadman = make()
    deadman.freeze(105.0)
    deadman.freeze(105.8)
    assert not deadman.try_thaw(105.5, 105.9)
    assert sorted(deadman.overdue(108.0)) == [("a", "late"), ("b", "late")]


def test_deadline_of_a_frozen_tree_waits_for_the_mark() -> None:
    deadman = make()
    deadman.freeze(500.0)
    assert deadman.overdue(500.1) == []
    deadman.extend("b", 530.0)
    assert deadman.try_thaw(500.1, 500.2)
    assert deadman.overdue(500.2) == [("a", "deadline")]


def test_disabled_deadman_never_fires() -> None:
    deadman = make(enabled=False)
    assert deadman.measure_stall(200.0, 0.0) == 0.0
    assert deadman.overdue(200.0) == []
