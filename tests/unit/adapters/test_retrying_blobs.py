"""Uploads outlast a short outage of the blob store."""

from datetime import timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.blobs.retrying import RetryingBlobs
from oah.errors import Unavailable
from tests.support.clock import ManualClock


class FlakyBlobs(DirectoryBlobs):
    """Writes fail until `down_until`. A failing append first stores `partial` bytes."""

    def __init__(self, directory):
        super().__init__(directory)
        self.clock, self.down_until, self.partial, self.stopping = ManualClock(), 0.0, 0, False
        self.retrying = RetryingBlobs(
            self, self.clock, wait=timedelta(seconds=60), stopping=lambda: self.stopping, sleep=self.advance
        )

    def advance(self, seconds):
        self.clock.seconds += seconds

    def fail_for(self, seconds):
        self.down_until = self.clock.seconds + seconds

    def put(self, key, data):
        if self.clock.seconds < self.down_until:
            raise Unavailable("down")
        super().put(key, data)

    def append(self, key, data):
        if self.clock.seconds < self.down_until:
            super().append(key, data[: self.partial])
            raise Unavailable("down")
        return super().append(key, data)


@pytest.fixture
def store(tmp_path):
    return FlakyBlobs(tmp_path)


@pytest.mark.parametrize("partial", [0, 2, 100])
@pytest.mark.parametrize("size_is_cached", [True, False])
def test_interrupted_append_stores_its_data_once(store, partial, size_is_cached):
    (store.retrying if size_is_cached else store).put("k", b"head ")
    store.partial = partial
    store.fail_for(2)
    assert store.retrying.append("k", b"and tail") == 13
    assert store.get("k") == b"head and tail"


def test_uploads_share_one_wait_for_each_outage(store):
    began = store.clock.seconds
    store.fail_for(100)
    for key in ("recording", "archive", "diff"):
        with pytest.raises(Unavailable):
            store.retrying.put(key, b"x")
    assert store.clock.seconds - began == 60

    store.advance(100)
    for key in ("second", "third"):
        store.fail_for(50)
        store.retrying.put(key, b"x")
    assert sorted(store.retrying.keys()) == ["second", "third"]


def test_stopping_worker_does_not_wait(store):
    store.stopping = True
    store.fail_for(5)
    with pytest.raises(Unavailable):
        store.retrying.put("k", b"x")
