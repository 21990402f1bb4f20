"""A watch waits while its session has work that nobody has asked to publish."""

from dataclasses import replace

import pytest

from oah.core.model.repositories.repository import Approval
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.specs.run import RunSpec
from oah.ports.store.protocol import Settlement
from oah.services.runs import submit
from tests.support.harnesses.watch_world import RULES, comments, start_pull_request


def run_as_owner(world, session, scope):
    """Complete a run that changes a file, and that leaves an approval of this scope."""
    shared = {"session_id": session.id, "workspace_id": session.workspace_id, "rules": RULES, "by": "key:ann"}
    run = submit.prepare(world.store.runs, world.clock, world.ids, RunSpec(input="Try it"), **shared)
    world.store.submissions.submit([run], limits=world.limits)
    fence = world.start(session)
    checkout = world.store.sessions.get_session(session.id, None).checkout
    world.store.repositories.record_checkout(fence, replace(checkout, approval=Approval(run_id=run.id, scope=scope)))
    report = RunReport(session_diff=DiffSummary(files=1, digest="new"))
    world.store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED, report=report))])


@pytest.mark.parametrize("cause", ["check", "review"])
def test_repair_waits_and_says_so_until_the_preview_is_published(world, repo, cause):
    _, session, pull = start_pull_request(world, repo)
    run_as_owner(world, session, "none")
    repo.check(pull.head, "tests", "failed") if cause == "check" else repo.review(pull, "Add tests")
    world.poll(12)
    assert (len(world.runs()), "nobody has asked to publish" in comments(pull, "status")[0]) == (2, True)
    run_as_owner(world, session, "all")
    world.poll(2)
    assert len(world.runs()) == 4 and "tests" in world.prompt()
