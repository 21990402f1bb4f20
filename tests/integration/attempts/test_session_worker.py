"""A session worker serves the pools that its supervisor names, and gives up the sessions of all others."""

from oah.core.model.fleet.served_work import ServedWork
from oah.worker.served_pools import ServedPools
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, hold
from tests.support.harnesses.attempts import AGENT


def test_runs_and_warm_agents_leave_with_their_pool_and_continue_when_it_returns(site):
    pools = ServedPools()
    worker = site.start_worker(served_pools=pools)

    def serve(*names):
        pools.replace(ServedWork(pools=names), [AGENT], {})
        worker.process.follow_pools()

    def list_staffed():
        return {each["pool"] for each in site.client.pools() if each["workers"]}

    serve("warm", "asking", "working", "kept")
    for pool in ("kept", "warm"):
        site.open_session(pool=pool)
        site.run()
    site.agent.will(ASK, hold)
    site.open_session(pool="asking")
    site.await_question(asking := site.submit())
    site.open_session(pool="working")
    working = site.submit()
    site.agent.await_hold()
    eventually(lambda: list_staffed() == {"warm", "asking", "working", "kept"})

    serve("kept")
    eventually(lambda: len(worker.process.shared.table) == 1 and list_staffed() == {"kept"})
    eventually(lambda: [site.status(run) for run in (asking, working)] == ["queued", "queued"])

    serve("asking", "working")
    assert [site.result(run)["code"] for run in (asking, working)] == [None, None]
