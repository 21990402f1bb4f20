"""When a run with `after` may start."""

import pytest

from oah.core.model.runs.run import RunStatus
from oah.core.policy.runs.predecessors import find_obstacle

FAILURES = [*(each for each in RunStatus if each.terminal and each is not RunStatus.COMPLETED), None]


def find(statuses, after_failure=None):
    known = {str(number): status for number, status in enumerate(statuses) if status}
    obstacle = find_obstacle(map(str, range(len(statuses))), after_failure, known)
    return obstacle and (int(obstacle.run_id), obstacle.is_final)


def test_completed_predecessors_release_a_run():
    assert find([RunStatus.COMPLETED] * 2) is None


@pytest.mark.parametrize("status", [each for each in RunStatus if not each.terminal])
def test_an_unfinished_predecessor_keeps_a_run_waiting(status):
    assert find([RunStatus.COMPLETED, status, RunStatus.QUEUED]) == (1, False)


@pytest.mark.parametrize("end", FAILURES)
def test_a_failure_decides_without_waiting_for_the_others(end):
    assert find([RunStatus.RUNNING, end]) == (1, True)


@pytest.mark.parametrize("end", FAILURES)
def test_after_failure_run_waits_for_every_end(end):
    assert find([end, RunStatus.RUNNING], "run") == (1, False)
    assert find([end, RunStatus.COMPLETED], "run") is None
