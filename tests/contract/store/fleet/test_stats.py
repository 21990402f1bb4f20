"""Test the run counts that the autoscaler polls."""

from oah.core.model.dispatch.lane import Lane
from oah.ports.store.monitoring.stats import LaneRunCounts
from tests.support.harnesses.store_driver import StoreDriver


def test_active_runs_by_lane(store_driver: StoreDriver) -> None:
    assert store_driver.store.stats.count_runs_by_lane() == {}
    python, gpu = Lane("default", "python"), Lane("gpu", "shell")
    for name, lane in (("a", python), ("b", python), ("c", gpu), ("d", gpu), ("e", gpu)):
        store_driver.session(name, lane=lane)
        for _ in range(3):
            store_driver.submit(name)
    assert store_driver.store.stats.count_runs_by_lane() == {}
    for name in "abcd":
        store_driver.start(name)
    store_driver.behind.query("UPDATE runs SET status = 'waiting_tool' WHERE session_id = 'c' AND status = 'running'")
    assert store_driver.store.stats.count_runs_by_lane() == {python: LaneRunCounts(2, 0), gpu: LaneRunCounts(1, 1)}
