"""A watch waits while its session has work that nobody has asked to publish."""

from dataclasses import replace

import pytest

from oah.core.model.forges.labels import is_explicit
from oah.core.model.repositories.repository import Approval
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.specs.run import RunSpec
from oah.ports.store.protocol import Settlement
from oah.services.runs import submit
from tests.support.harnesses.watch_world import RULES, comments, start_pull_request


def run_as_owner(world, session, scope, **fields):
    """Complete a run that changes a file, and that leaves an approval of this scope."""
    shared = {"session_id": session.id, "workspace_id": session.workspace_id, "rules": RULES, "by": "key:ann"}
    run = submit.prepare(world.store.runs, world.clock, world.ids, RunSpec(input="Try it"), **shared)
    world.store.submissions.submit([run], limits=world.limits)
    fence = world.start(session)
    checkout = world.store.sessions.get_session(session.id, None).checkout
    world.store.repositories.record_checkout(
        fence, replace(checkout, approval=Approval(run_id=run.id, scope=scope, **fields))
    )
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


def test_each_waiting_comment_gets_one_reply_with_the_owners_commands(world, repo):
    _, session, pull = start_pull_request(world, repo)
    run_as_owner(world, session, "none")
    for count in (1, 2):
        repo.comment(pull, f"/oah add test {count}")
        world.poll(4)
        assert len(comments(pull, "waiting")) == count
    assert f"`oah session discard {session.id} --unpublished`" in comments(pull, "waiting")[0]
    run_as_owner(world, session, "all", progress="discarded")
    world.poll(2)
    assert ("add test 1" in world.prompt(), "add test 2" in world.prompt()) == (True, True)


@pytest.mark.parametrize("cause", ["check", "review"])
def test_stopped_work_waits_for_a_writers_command(world, repo, cause):
    _, session, pull = start_pull_request(world, repo)
    run_as_owner(world, session, "all", progress="unfinished")
    repo.check(pull.head, "tests", "failed") if cause == "check" else repo.review(pull, "Add tests")
    world.poll(12)
    assert (len(world.runs()), "unfinished work" in comments(pull, "status")[0]) == (2, True)
    assert len(comments(pull, "waiting")) == (cause == "review")
    repo.comment(pull, "/oah finish it")
    world.poll(2)
    assert (is_explicit(world.runs()[2]), "tests" in world.prompt()) == (True, True)
