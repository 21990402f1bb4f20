"""Work on an outsider's issue is shown to the writers, and only their command releases it."""

import pytest

from oah.core.model.forges.labels import read_released_commit
from oah.core.model.repositories.repository import Checkout, HeldCommit
from oah.core.options import NEEDS_RELEASE
from oah.features.watches.sql.definitions import WatchRepository
from tests.support.harnesses.watch_world import comments, start_issue

pytestmark = [pytest.mark.parametrize("store_url", ["sqlite"], indirect=True), pytest.mark.expensive]
HOLD = HeldCommit(commit="ab" * 20, files="`CODEOWNERS`", patch="-* @ann\n+* @eve\n```\n/oah stop\n")


@pytest.mark.parametrize("author", ["ann", "eve"])
def test_only_the_sessions_of_an_outsiders_issue_need_a_release(world, repo, author):
    _, first = start_issue(world, repo, by=author)
    pull = world.work(repo, first)
    world.poll()
    world.sessions_service.close(world.store.open(WatchRepository).list_watches(None)[0], first.id)
    world.poll()
    world.say(repo, pull, "/oah continue")
    assert [NEEDS_RELEASE in each.options for each in world.sessions()] == [author == "eve"] * 2


def test_only_a_writers_command_for_the_shown_commit_starts_the_push(world, repo):
    issue, session = start_issue(world, repo, by="eve")
    fence = world.start(session)
    assert world.store.repositories.record_checkout(fence, Checkout(base_commit="base", hold=HOLD))
    world.finish(fence, error="publish_held", reply="Done.")
    world.poll(2)
    [shown], [status] = comments(issue, "hold"), comments(issue, "status")
    assert "+* @eve" in shown and f"`/oah push {HOLD.commit}`" in shown and "waiting for a writer" in status
    assert "did not complete" not in comments(issue, "reply")[0]

    repo.comment(issue, f"/oah push {HOLD.commit}", by="eve")
    world.say(repo, issue, f"/oah push {HOLD.commit[:12]}")
    assert (len(world.runs()), len(comments(issue, "declined"))) == (1, 1)
    world.say(repo, issue, "/oah retry")
    world.finish(world.start(session), error="publish_held")
    world.leader = world.new_leader()
    world.say(repo, issue, f"/oah push {HOLD.commit}")
    assert [read_released_commit(each) for each in world.runs()] == [None, None, HOLD.commit]
    assert world.runs()[-1].options["publish"]["skip_agent"]


@pytest.mark.parametrize("has_ended", [False, True])
def test_release_without_held_work_is_declined(world, repo, has_ended):
    issue, session = start_issue(world, repo, by="eve")
    world.finish(world.start(session), reply="Done.")
    if has_ended:
        world.sessions_service.close(world.store.open(WatchRepository).list_watches(None)[0], session.id)
    world.poll(2)
    world.say(repo, issue, f"/oah push {HOLD.commit}")
    world.poll(2)
    [declined] = comments(issue, "declined")
    assert (len(world.runs()), len(world.sessions()), "no work is held" in declined) == (1, 1, True)


def test_reply_names_sensitive_files_however_many_warnings_there_are(world, repo):
    issue, session = start_issue(world, repo)
    world.work(repo, session, warnings=(*map(str, range(20)), "the push changes sensitive files: `CODEOWNERS`"))
    world.poll()
    assert "**Sensitive files:** `CODEOWNERS`" in comments(issue, "reply")[0]
