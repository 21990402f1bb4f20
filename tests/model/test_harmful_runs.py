"""Compare the rules for suspects with a rule that only counts losses, in the simulation of outages and harmful runs."""

import pytest

from benchmarks.harmful_runs import Fault, Scenario, average, list_scenarios
from oah.core.policy.recovery.suspects import SUSPECT_AFTER_LOSSES, find_suspects

CRASH, CUT = Fault.CRASH, Fault.CUT
HARM_ALONE = [each for each in list_scenarios() if not each.outages]


def count_losses(runs, *_):
    """Find suspects without any evidence of outages."""
    final = {run.losses[-1] for run in runs if run.is_on_last_attempt}
    return {run.id for run in runs if run.attempts >= SUSPECT_AFTER_LOSSES or run.losses[-1] in final}


@pytest.mark.parametrize("outages", [(CRASH, CRASH), (CUT, CUT), (CRASH, CUT), (CUT, CUT, CUT)], ids="-".join)
def test_outages_leave_no_slot_idle(outages):
    old, new = (average(Scenario(outages=outages), rule, 1) for rule in (count_losses, find_suspects))
    assert new.idle_slot_hours < 1 < 500 < old.idle_slot_hours
    assert new.harmless_in_quarantine == 0


@pytest.mark.parametrize("seeds", [2, pytest.param(20, marks=pytest.mark.release)])
@pytest.mark.parametrize("scenario", HARM_ALONE, ids=lambda each: f"{each.harmful}-{each.harm}-{each.strikes_after[1]}")
def test_harmful_runs_do_no_more_harm_than_under_the_simple_rule(scenario, seeds):
    old, new = (average(scenario, rule, seeds) for rule in (count_losses, find_suspects))
    assert new.harmless_in_quarantine <= old.harmless_in_quarantine
    assert new.crashed_workers <= old.crashed_workers
