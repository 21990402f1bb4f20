"""Test which waiting runs the worker puts to sleep."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from oah.core.model.run import ReadyClass
from oah.errors import Unavailable
from oah.worker.control.sleep import SleepTimer
from oah.worker.state.assignments import Assignment, SuspendedTurn
from tests.support.worker_doubles import Scripted, ScriptedStore, context, fence, started


def ended_with(*, call="digest", watched=False, run=None, fails=False, outage=None, **state):
    store = ScriptedStore(get_owners=[outage or [SimpleNamespace(session_id=fence().session_id)]])
    worker = context(store, None, has_viewer=lambda _: watched, recover=Scripted(fails_lost_runs=[fails]))
    start = started("ses_1", "a")
    turn = SuspendedTurn(
        Scripted(identify_only_call=[call]), "fresh", None, "key", since=worker.clock.monotonic() - 600
    )
    start = replace(start, run=replace(start.run, **(run or {})))
    waiting = Scripted(all=[[Assignment(start, fence(), ReadyClass.INTERACTIVE, waited=turn, **state)]], end=[None])
    drains = SimpleNamespace(named_action=None)
    SleepTimer(context=worker, waiting=waiting, drains=drains, draining=bool, memory_pressure=bool)()
    return [options["sleeps_on"] for name, _, options in waiting.calls if name == "end"]


@pytest.mark.parametrize("call", ["digest", ""])
def test_run_that_only_waits_falls_asleep(call):
    assert ended_with(call=call) == [call]


@pytest.mark.parametrize(
    "case",
    [
        {"call": None},
        {"watched": True},
        {"fails": True},
        {"outage": Unavailable("the database is unavailable")},
        {"follow_up": "Fix the check."},
        {"current_message": object()},
        {"requeue": True},
        {"run": {"max_retries": 1, "retry": {"on": ["wait_timeout"]}}},
    ],
)
def test_busy_watched_or_unrepeatable_run_stays_awake(case):
    assert ended_with(**case) == []
