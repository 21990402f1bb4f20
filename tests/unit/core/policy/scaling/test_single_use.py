"""The size of a single-use pool, and the work that its fresh workers take first."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch.claim_order import ClaimOrderRules, build_class_cycle
from oah.core.policy.scaling import sizing
from oah.core.policy.scaling.single_use import adapt_scaling, prefer_begun_work

RULES = sizing.SizingRules(minimum=0, maximum=2)


def adapt(uses, *, begun_ready=0, **signals):
    uses = [None, *map(WorkerUse, uses.split())]
    return adapt_scaling(sizing.Signals(**signals), RULES, uses, spares=1, begun_ready=begun_ready)


@pytest.mark.parametrize(("running", "taken"), [(0, 3), (4, 4)])
def test_demand_is_the_workers_with_a_session_and_the_spares(running, taken):
    found = adapt("fresh serving serving delegating spent", ready=5, running=running, starting=2, sure=False, slots=9)
    assert found[0] == sizing.Signals(ready=5, running=taken, blocked=1, starting=2, sure=False)
    assert found[1] == replace(RULES, memory=timedelta(0))


@pytest.mark.parametrize(
    ("uses", "signals", "maximum"),
    [
        ("delegating delegating", {"ready": 5}, 2),
        ("delegating delegating", {"begun_ready": 1}, 3),
        ("delegating delegating unsaved serving", {}, 4),
        ("unsaved unsaved", {"begun_ready": 1}, 2),
        ("unsaved unsaved", {"ready": 1}, 3),
        ("unsaved unsaved", {"running": 1}, 3),
        ("unsaved unsaved serving", {}, 3),
        ("unsaved " * 5, {"ready": 1}, 4),
    ],
)
def test_pool_exceeds_its_maximum_only_for_workers_that_cannot_finish_alone(uses, signals, maximum):
    assert adapt(uses, **signals)[1].maximum == maximum


def test_only_new_work_takes_turns_and_each_class_is_first_on_some_workers():
    cycle = build_class_cycle(ClaimOrderRules())
    turns = [prefer_begun_work(cycle, f"pod-{number}.1") for number in range(900)]
    assert {frozenset(each) for each in turns} == {frozenset({ReadyClass.INTERACTIVE, ReadyClass.BACKGROUND})}
    assert sum(each[0] is ReadyClass.BACKGROUND for each in turns) == pytest.approx(100, rel=0.25)
