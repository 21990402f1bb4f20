"""Tests for duration quantiles from mergeable histograms."""

import math
from collections import Counter
from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.monitoring.quantiles import LAST_BUCKET, bucket_index, merge_histograms, quantile

waits = st.lists(st.floats(min_value=0.001, max_value=1e6), min_size=1, max_size=60)


@given(waits, st.sampled_from([0.0, 0.5, 0.95, 1.0]))
def test_a_quantile_is_right_within_five_per_cent(seconds: list[float], share: float) -> None:
    exact = sorted(seconds)[max(1, math.ceil(share * len(seconds))) - 1]
    found = quantile(Counter(map(bucket_index, seconds)), share)
    assert found is not None
    assert abs(found.total_seconds() - exact) <= 0.05 * exact + 1e-6


@given(waits, waits)
def test_merged_histograms_equal_combined_samples(one: list[float], other: list[float]) -> None:
    parts = [Counter(map(bucket_index, one)), Counter(map(bucket_index, other))]
    assert merge_histograms(parts) == Counter(map(bucket_index, one + other))


def test_empty_and_out_of_range_values_are_handled() -> None:
    assert quantile({}, 0.5) is None
    assert quantile({0: 3}, 0.95) == timedelta(milliseconds=1)
    assert bucket_index(-1) == bucket_index(0) == 0
    assert bucket_index(1e300) == LAST_BUCKET
