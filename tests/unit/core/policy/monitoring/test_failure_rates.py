"""Test when a pool counts as failing."""

import pytest

from oah.core.policy.monitoring.failure_rates import PoolOutcomes


@pytest.mark.parametrize(
    ("finished", "errors", "expected"),
    [
        (20, {"worker_lost": 2, "spawn_failed": 3}, True),
        (21, {"worker_lost": 5}, False),
        (4, {"worker_lost": 4}, False),
        (20, {"worker_lost": 4, "check_failed": 16}, False),
    ],
)
def test_pool_fails_at_five_faults_and_a_quarter_of_its_runs(finished, errors, expected):
    assert PoolOutcomes("default", finished, errors).is_failing is expected
