"""Test the measurement of CPU load."""

import subprocess

import pytest

from oah.adapters.system.load import AgentLoad, runnable_descendants
from tests.support.waiting import eventually


def test_load_is_a_one_minute_average_of_own_threads() -> None:
    load = AgentLoad(lambda: 10, iter([0.0, 1.0, 60.0, 600.0]).__next__)
    assert [load(), load(), load()] == pytest.approx([0, 6.32, 10], abs=0.01)


def test_busy_child_counts_as_runnable() -> None:
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as child:
        try:
            assert eventually(runnable_descendants, within=30) >= 1
        finally:
            child.kill()
