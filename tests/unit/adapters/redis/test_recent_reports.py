"""A process reuses a reading of the registry only if the fleet is large, and for at most five seconds."""

import pytest

from oah.adapters.redis.recent_reports import RecentReports
from oah.errors import Unavailable


class Registry:
    def __init__(self, size):
        self.size = size
        self.now = 0.0
        self.reads = 0
        self.recent = RecentReports(self.read, lambda: self.now)

    def read(self):
        self.reads += 1
        if self.size is None:
            raise Unavailable("Redis is down")
        return [self.reads] * self.size


@pytest.mark.parametrize(
    ("size", "age", "reads"), [(49, 0, 2), (50, 0.2, 1), (50, 0.3, 2), (1000, 4.9, 1), (1000, 5, 2), (5000, 5, 2)]
)
def test_lifetime_grows_with_the_fleet(size, age, reads):
    registry = Registry(size)
    registry.recent.get()
    registry.now += age
    assert list(registry.recent.get()) == [reads] * size


def test_refresh_always_reads_and_is_shared():
    registry = Registry(100)
    assert [registry.recent.refresh()[0], registry.recent.refresh()[0], registry.recent.get()[0]] == [1, 2, 2]


def test_expired_reading_does_not_hide_an_outage():
    registry = Registry(100)
    registry.recent.get()
    registry.now += 1
    registry.size = None
    for _ in range(2):
        with pytest.raises(Unavailable):
            registry.recent.get()
