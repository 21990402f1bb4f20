"""Compact duration histograms that can be merged across processes.

Bucket bounds grow by 10%, so quantile estimates are accurate to within 5%.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import timedelta

GROWTH = 1.1
FIRST_BUCKET_SECONDS = 0.001
"""Upper bound of bucket 0."""
LAST_BUCKET = 250
"""Index of the last bucket, which holds all durations over about 235 days."""

type Buckets = Mapping[int, int]
"""Sample counts by bucket index."""


def bucket_index(seconds: float) -> int:
    """Return the bucket index for a duration. Negative durations go in bucket 0."""
    if seconds <= FIRST_BUCKET_SECONDS:
        return 0
    return min(LAST_BUCKET, math.ceil(math.log(seconds / FIRST_BUCKET_SECONDS, GROWTH) - 1e-9))


def merge_histograms(parts: Iterable[Buckets]) -> dict[int, int]:
    """Add several histograms together."""
    total: Counter[int] = Counter()
    for part in parts:
        total.update(part)
    return dict(total)


def quantile(buckets: Buckets, share: float) -> timedelta | None:
    """Estimate the quantile `share` (0 to 1), or return None if the histogram is empty."""
    count = sum(buckets.values())
    if not count:
        return None
    rank, seen = max(1, math.ceil(share * count)), 0
    for number in sorted(buckets):
        seen += buckets[number]
        if seen >= rank:
            break
    return timedelta(seconds=_bucket_midpoint(number))


def _bucket_midpoint(number: int) -> float:
    """Return the value with equal relative error to both bounds of a bucket."""
    return FIRST_BUCKET_SECONDS if number == 0 else FIRST_BUCKET_SECONDS * 2 * GROWTH**number / (GROWTH + 1)
