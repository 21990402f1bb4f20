"""Treat GitLab's confidential issues and reviews as their users expect."""

import pytest

from tests.support.harnesses.watch_world import comments, start_issue, start_pull_request
from tests.support.mocks.mock_forge import KINDS


@pytest.fixture
def kind():
    return "gitlab"


@pytest.mark.parametrize(("visibility", "runs"), [("public", 0), ("internal", 0), ("private", 1)])
def test_confidential_issue_is_worked_on_only_in_a_private_project(world, repo, visibility, runs):
    repo.visibility = visibility
    issue = repo.open("SQL injection in login")
    issue.confidential = True
    repo.label(issue)
    world.poll(2)
    assert len(world.runs()) == runs
    assert ["confidential" in each for each in comments(issue, "declined")] == [True] * (1 - runs)


def test_work_stops_once_its_issue_becomes_confidential(world, repo):
    repo.visibility = "public"
    issue, _ = start_issue(world, repo)
    repo.update(issue, confidential=True)
    world.poll(2)
    world.say(repo, issue, "/oah go on")
    assert [each.status for each in world.runs()] == ["cancelled"]
    assert "the issue is confidential" in comments(issue, "status")[0]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("state", "runs"), [("changes", 2), ("comment", 2), ("approved", 1)])
def test_review_with_only_a_summary_starts_a_run_unless_it_approves(world, repo, state, runs):
    *_, pull = start_pull_request(world, repo)
    repo.review(pull, "Please add tests", state=state)
    world.poll(2)
    assert (len(world.runs()), "Please add tests" in world.prompt()) == (runs, runs == 2)


def test_earlier_comment_is_not_the_summary_of_an_empty_review(world, repo):
    *_, pull = start_pull_request(world, repo)
    world.say(repo, pull, "I will look at this later")
    repo.review(pull)
    world.poll(2)
    assert len(world.runs()) == 1
