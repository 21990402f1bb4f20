"""Test how long an earlier worker process has been silent."""

from datetime import timedelta

import pytest

from oah.core.policy.recovery.predecessors import find_silence

SECOND = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("mark_ages", "lease_lives", "silence"),
    [([12, 3], [], 3), ([12], [28, 10], 2), ([4], [10], 4), ([90], [-60], 30)],
)
def test_latest_renewal_in_either_store_counts(mark_ages, lease_lives, silence):
    found = find_silence([each * SECOND for each in mark_ages], [each * SECOND for each in lease_lives], 30 * SECOND)
    assert found == silence * SECOND
