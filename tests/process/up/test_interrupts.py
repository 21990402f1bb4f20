"""Test that a supervisor notices a signal wherever it interrupts the main thread."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

SIGNAL_AT_EACH_LINE = """
import faulthandler, itertools, signal, sys
from oah.cli.supervisor.log_output import InterruptCounter

faulthandler.dump_traceback_later(60, exit=True)
for chosen in itertools.count():
    interrupts = InterruptCounter()
    interrupts.install()
    lines = itertools.count()

    def trace(frame, event, argument):
        if next(lines) == chosen:
            signal.raise_signal(signal.SIGINT)
        return trace

    sys.settrace(trace)
    interrupts.wait(0.001)
    sys.settrace(None)
    if next(lines) <= chosen:
        break
    assert interrupts.count == 1
    interrupts.wait(3600)
print(chosen)
"""


def test_signal_at_any_line_of_the_wait_is_counted_without_a_deadlock():
    done = subprocess.run([sys.executable, "-c", SIGNAL_AT_EACH_LINE], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 3
