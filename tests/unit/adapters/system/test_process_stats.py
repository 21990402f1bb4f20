"""Test the measurement of a process and its children."""

import os
import subprocess
import sys
import time

from oah.adapters.system.process_stats import ProcessStatsSampler
from tests.support import eventually


def test_process_metrics_include_children() -> None:
    gauge = ProcessStatsSampler()
    before = gauge.read()
    assert before.rss_bytes > 1_000_000 and before.tree_rss_bytes >= before.rss_bytes
    assert before.threads >= 1 and before.open_files >= 3 and before.load >= 0
    assert 0 < before.memory_available_bytes <= before.memory_total_bytes
    child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    try:
        eventually(lambda: gauge.read().tree_processes > before.tree_processes)
    finally:
        child.communicate(b"\n")
    assert gauge.read().tree_processes == before.tree_processes


def test_cpu_usage_is_measured_between_samples() -> None:
    gauge, began = ProcessStatsSampler(os.getpid()), time.monotonic()
    spent, total = os.times().user, 0
    while os.times().user - spent < 0.2:
        total += sum(range(1000))
    seconds = gauge.read().cpu_percent / 100 * (time.monotonic() - began)
    assert seconds > 0.1
