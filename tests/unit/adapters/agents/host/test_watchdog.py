"""A worker is frozen once it has computed for a whole lease without an answer."""

import pytest

from oah.adapters.agents.host.watchdog import DUMP, KILL, PROBE, Watchdog


def list_actions(watchdog, clocks):
    return [(now, action) for now, used in clocks if (action := watchdog.decide(now, used))]


@pytest.mark.parametrize(("kills", "last"), [(True, [(36, KILL)]), (False, [])])
def test_frozen_worker_writes_its_stacks_before_it_is_killed(kills, last):
    watchdog = Watchdog(margin=5, used=0, kills=kills)
    assert list_actions(watchdog, ((now, now) for now in range(100))) == [(5, PROBE), (35, DUMP), *last]


def test_stopped_worker_is_not_frozen():
    watchdog = Watchdog(margin=5, used=0, kills=True)
    assert list_actions(watchdog, ((now, min(now, 6)) for now in range(1000))) == [(5, PROBE)]


def test_busy_worker_that_answers_is_not_frozen():
    watchdog = Watchdog(margin=5, used=0, kills=True)
    for now in range(5, 100, 5):
        assert watchdog.decide(now, now) == PROBE
        watchdog.record_answer(now)
