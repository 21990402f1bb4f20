"""Which pools a local supervisor serves, and when it exits."""

from datetime import timedelta

import pytest

from oah.core.policy.sessions.supervision import (
    IDLE,
    OPEN,
    Demand,
    Ending,
    Exit,
    Forever,
    Serve,
    WhileUsed,
    WithCommand,
    decide,
    extend,
)

A, B, C = (f"private-{digit * 12}" for digit in "abc")
LIFETIMES = {"script": WithCommand(), "terminal": WhileUsed(), "console": OPEN, "up": Forever()}
NOW, SECOND = timedelta(0), timedelta(seconds=1)

EXIT, WAIT, RUN, WARM = Exit(), Serve(), Serve(needed={A}), Serve(warm={A})
RECENT = {"served": {A}, "unused": {A: NOW}}
QUEUED = {"busy": {A}, "recorded": {A}}
RUNNING = {**QUEUED, "staffed": {A}, "served": {A}}

# Each row has a situation, and the decisions for a script, a terminal, the console and `oah up`.
TABLE = {
    "a command follows its run": ({"commands": 1, "followed": {A}}, RUN, RUN, RUN, RUN),
    "a command only reads": ({"commands": 1, **QUEUED}, WAIT, WAIT, RUN, RUN),
    "the command has finished": (RECENT, EXIT, WARM, WARM, WARM),
    "another command is still connected": ({"commands": 1, **RECENT}, WAIT, WARM, WARM, WARM),
    "five idle minutes": ({"idle": IDLE + SECOND, "served": {A}, "unused": {A: IDLE + SECOND}}, EXIT, EXIT, WAIT, WAIT),
    "an idle hour": ({"idle": OPEN.idle + SECOND}, EXIT, EXIT, EXIT, WAIT),
    "detach": ({"detached": {A}, "idle": timedelta(days=1)}, RUN, RUN, RUN, RUN),
    "detach, then oah down": ({"detached": {A}, "ending": Ending.STOPPED, **RUNNING}, EXIT, EXIT, EXIT, EXIT),
    "oah down beside a command": ({"commands": 1, "followed": {A}, "ending": Ending.STOPPED}, RUN, RUN, RUN, EXIT),
    "a prompt from the console": (QUEUED, EXIT, WAIT, RUN, RUN),
    "the console's run goes on": (RUNNING, EXIT, WAIT, RUN, RUN),
    "the console's new session": ({"busy": {"default"}}, EXIT, WAIT, Serve(needed={"default"}), WAIT),
    "work in a pool that is not the user's": ({"busy": {A, "gpu", "private-gpu"}}, EXIT, WAIT, WAIT, WAIT),
    "the command was killed": ({"served": {A}}, EXIT, WAIT, WAIT, WAIT),
    "one of two commands was killed": ({"commands": 1, "followed": {A}, "served": {A, B}}, RUN, RUN, RUN, RUN),
    "the last server was killed, and its command is back": (
        {"commands": 1, "followed": {A}, **QUEUED, "staffed": {A}},
        *(RUN, RUN, RUN, RUN),
    ),
    "takeover while idle": ({"ending": Ending.REPLACED, **RECENT}, EXIT, EXIT, EXIT, EXIT),
    "takeover beside a command": ({"commands": 1, "followed": {A}, "ending": Ending.REPLACED}, RUN, RUN, RUN, EXIT),
    "takeover of a detached run": ({"detached": {A}, "ending": Ending.REPLACED}, RUN, RUN, RUN, EXIT),
    "takeover of the console's run": ({**RUNNING, "ending": Ending.REPLACED}, EXIT, EXIT, RUN, EXIT),
    "takeover before a run has started": ({**QUEUED, "ending": Ending.REPLACED}, EXIT, EXIT, EXIT, EXIT),
    "the earlier server still has the run": ({**QUEUED, "staffed": {A}}, EXIT, WAIT, WAIT, WAIT),
}


@pytest.mark.parametrize("lifetime", LIFETIMES)
@pytest.mark.parametrize("situation", TABLE)
def test_each_lifetime_with_detach_the_console_a_kill_and_a_takeover(situation, lifetime):
    demand, *decisions = TABLE[situation]
    assert decide(LIFETIMES[lifetime], Demand(**demand)) == dict(zip(LIFETIMES, decisions, strict=True))[lifetime]


@pytest.mark.parametrize("pool", ["default", "private-gpu"])
def test_shared_pool_is_served_only_by_a_private_server_and_only_during_the_command(pool):
    following = Demand(commands=1, followed={pool})
    assert [decide(each, following) for each in (WhileUsed(), Forever())] == [Serve(needed={pool}), WAIT]
    assert decide(WhileUsed(), Demand(served={pool}, unused={pool: NOW})) == WAIT


def test_only_the_two_most_recent_pools_stay_warm():
    unused = {A: 3 * SECOND, B: SECOND, C: 2 * SECOND}
    assert decide(WhileUsed(), Demand(served=set(unused), unused=unused)) == Serve(warm={B, C})


def test_command_can_lengthen_a_lifetime_but_not_shorten_it():
    assert [extend(each, WhileUsed()) for each in LIFETIMES.values()] == [WhileUsed(), WhileUsed(), OPEN, Forever()]
    assert [extend(each, OPEN) for each in LIFETIMES.values()] == [OPEN, OPEN, OPEN, Forever()]
