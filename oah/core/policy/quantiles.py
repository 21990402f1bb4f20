"""Quantiles of durations that many processes measure: counts in buckets whose edges grow by a tenth, so that what one
process has seen is a few numbers, two of them add up, and a quantile of the sum is right within five per cent.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import timedelta

GROWTH = 1.1
FIRST_BUCKET_SECONDS = 0.001
"""Seconds of the upper edge of bucket 0."""
LAST_BUCKET = 250
"""The last bucket: longer than twenty months."""

Buckets = Mapping[int, int]
"""Bucket → how many."""


def bucket_index(seconds: float) -> int:
    """Where a duration belongs; negative ones are none."""
    if seconds <= FIRST_BUCKET_SECONDS:
        return 0
    return min(LAST_BUCKET, math.ceil(math.log(seconds / FIRST_BUCKET_SECONDS, GROWTH) - 1e-9))


def merge_histograms(parts: Iterable[Buckets]) -> dict[int, int]:
    """All together."""
    total: Counter[int] = Counter()
    for part in parts:
        total.update(part)
    return dict(total)


def quantile(buckets: Buckets, share: float) -> timedelta | None:
    """The duration that `share` of them (0 to 1) does not exceed; None of nothing."""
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
    """Of its edges, so that it is as wrong above as below."""
    return FIRST_BUCKET_SECONDS if number == 0 else FIRST_BUCKET_SECONDS * 2 * GROWTH**number / (GROWTH + 1)
