"""Test that totals and budgets stay exact while several workers write and repeat usage."""

from concurrent.futures import ThreadPoolExecutor

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.ports.store.protocol import Settlement
from tests.support.harnesses.store_driver import fence_of

WORKERS = 4
AGENTS = ("a", "b", "c")


def test_batches_with_agents_in_opposite_orders_add_up_once_and_exhaust_the_budget(store_driver):
    store, total = store_driver.store, 100 * WORKERS * len(AGENTS)
    store.usage.set_budget(DEFAULT_WORKSPACE, Budget(BudgetPeriod.MONTH, total, None), by="test")

    def start(worker, agent):
        session = store_driver.session(f"{agent}{worker}", lane=Lane("default", agent))
        store_driver.submit(session, by="user:ann")
        return fence_of(store_driver.start(session))

    def work(fences):
        outcome = Outcome(RunStatus.COMPLETED, report=RunReport(usage=Usage(input_tokens=100)))
        for fence in fences * 2:
            store.usage.record_usage(fence, Usage(input_tokens=30))
            store.conversations.record_checkpoint(fence, None, Usage(input_tokens=60))
        return [store.attempts.settle([Settlement(fence, outcome) for fence in fences]) for _ in range(2)]

    batches = [[start(worker, agent) for agent in AGENTS[:: (-1) ** worker]] for worker in range(WORKERS)]
    with ThreadPoolExecutor(WORKERS) as pool:
        results = list(pool.map(work, batches))

    assert {(first.applied, again.applied) for each in results for first, again in zip(*each, strict=True)} == {
        (True, False)
    }
    by_agent = store.usage.usage_by_agent(DEFAULT_WORKSPACE)
    assert {agent: usage.input_tokens for agent, usage in by_agent.items()} == dict.fromkeys(AGENTS, 100 * WORKERS)
    assert store.usage.usage_by_actor(DEFAULT_WORKSPACE) == {"user:ann": by_agent}
    assert store_driver.behind.query("SELECT count(*) FROM budgets WHERE exhausted_until IS NOT NULL") == [(1,)]
