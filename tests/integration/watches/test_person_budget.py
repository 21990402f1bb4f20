"""A forge's user whose budget is used up gets a comment, and is not tried again at every poll."""

import pytest

from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from tests.support.harnesses.watch_world import comments, start_issue


@pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)
def test_request_over_the_budget_is_declined(world, repo, store):
    store.usage.set_person_budget("default", Budget(BudgetPeriod.MONTH, max_tokens=100), by="test")
    issue, session = start_issue(world, repo)
    fence = world.start(session)
    store.usage.record_usage(fence, Usage(input_tokens=100))
    world.finish(fence)
    world.say(repo, issue, "/oah go on")
    world.poll(2)
    assert (len(world.runs()), world.errors()) == (1, [])
    assert ["100 of 100 tokens per month" in each for each in comments(issue, "declined")] == [True]
