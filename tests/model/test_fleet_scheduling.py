"""Test the scheduling policies together, on a small simulated fleet with long runs, approvals and lost nodes."""

import pytest

from benchmarks.fleet_day import POD_START, STEP, Day, Simulation


@pytest.mark.release
def test_rollouts_and_preemption_quarantine_no_run_and_stall_none():
    result = Simulation(Day(workers=6, hours=3, mean_answer_minutes=15, preempted_per_hour=1.0)).play()
    counts = result.counts
    assert min(counts[name] for name in ("questions", "released", "recovered", "replaced workers")) > 10, counts
    assert (counts["completed"], counts["quarantined"], counts["out of memory"]) == (counts["submitted"], 0, 0)
    assert result.stalls == 0


def test_pool_grows_when_waiting_runs_fill_its_memory():
    day = Day(workers=2, hours=2, memory_mib=4096, asking_share=1.0, preempted_per_hour=0, rollouts=0)
    result = Simulation(day).play()
    assert result.most_workers > 2 * day.workers
    assert max(result.waits) <= 2 * (POD_START + 2 * STEP)
    assert result.stalls == 0
