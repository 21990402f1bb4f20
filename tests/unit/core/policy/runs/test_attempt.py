"""Test the order of an attempt's steps."""

import pytest

from oah.core.model.runs.turn import Continue, Fix, Prompt
from oah.core.policy.runs.attempt import Done, Phase, Plan, Refused, first_step, next_step

PROMPT, NOTICE = Prompt("Work."), Continue("Continue.")
SUCCESS = {
    Phase.MESSAGES: Done.MESSAGES,
    Phase.CHECK: Done.CHECK,
    Phase.DESCRIBE: Done.DESCRIPTION,
    Phase.PUBLISH: Done.PUBLICATION,
}
PUBLISHING = [Phase.CHECK, Phase.DESCRIBE, Phase.PUBLISH]


def follow(plan, step):
    return [] if step is None else [step, *follow(plan, next_step(plan, SUCCESS.get(step, Done.TURN)))]


@pytest.mark.parametrize(
    ("plan", "steps"),
    [
        (Plan(PROMPT), [PROMPT]),
        (Plan(PROMPT, has_messages=True), [Phase.MESSAGES, PROMPT]),
        (Plan(NOTICE, has_messages=True), [NOTICE]),
        (Plan(None, has_messages=True), [Phase.MESSAGES]),
        (Plan(PROMPT, has_repository=True), [PROMPT, Phase.CHECK]),
        (Plan(None, has_repository=True, publishes=True), PUBLISHING),
    ],
)
def test_steps_that_succeed_follow_the_plan(plan, steps):
    assert follow(plan, first_step(plan)) == steps


def test_fixed_work_is_checked_and_described_again():
    plan = Plan(PROMPT, has_repository=True, publishes=True)
    assert follow(plan, next_step(plan, Refused("Fix it."))) == [Fix("Fix it."), *PUBLISHING]
