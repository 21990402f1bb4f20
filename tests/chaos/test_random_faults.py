"""Run one minute of chaos with a fixed seed.

`make chaos-stores` runs more and longer scenarios. A failure prints the seed, plan, actions and location of the logs
and ledger.
"""

import os
import tempfile
from pathlib import Path

import pytest

from tests.support.chaos.driver import run_seed

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(420)]

SEED = int(os.environ.get("OAH_CHAOS_SEED", "2"))  # Even seeds add PostgreSQL and Sentinel failovers.
SECONDS = float(os.environ.get("OAH_CHAOS_SECONDS", "20"))


def test_a_minute_of_chaos_loses_nothing_and_does_nothing_twice() -> None:
    keep = Path(tempfile.gettempdir()) / "oah-chaos"
    story = run_seed(SEED, SECONDS, keep=keep)
    print(story.summary)
    assert not story.violations, str(story)
