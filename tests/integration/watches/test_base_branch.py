"""A writer chooses the branch from which an issue's work starts, and into which it is merged."""

import pytest

from tests.support.harnesses.watch_world import comments, start_issue, start_pull_request

pytestmark = [pytest.mark.parametrize("store_url", ["sqlite"], indirect=True), pytest.mark.expensive]


def starting_point(session):
    return [session.options["repository"].get(name) for name in ("ref", "base")]


@pytest.mark.journey
@pytest.mark.parametrize("field", ["release/1.x", "refs/heads/release/1.x"])
def test_branch_field_chooses_the_base(world, repo, field):
    issue, session = start_issue(world, repo, base=field)
    assert starting_point(session) == ["release/1.x"] * 2
    assert "`release/1.x`" in world.prompt() and "`release/1.x`" in comments(issue, "status")[0]


def test_only_a_writers_comment_overrides_the_field(world, repo):
    issue = repo.open(base="main")
    repo.comment(issue, "/oah base release/1.x\nKeep the API.")
    repo.comment(issue, "/oah base other", by="eve")
    world.poll()
    [session] = world.sessions()
    assert starting_point(session) == ["release/1.x"] * 2 and "Keep the API." in world.prompt()


def test_other_base_replaces_a_session_without_a_pull_request(world, repo):
    issue, first = start_issue(world, repo, base="relaese")
    world.finish(world.start(first), error="repository_ref_not_found", files=0)
    world.say(repo, issue, "/oah base release")
    world.poll()
    old, new = world.sessions()
    assert (old.state, starting_point(new)) == ("closed", ["release"] * 2)
    assert "It is broken" in world.prompt() and old.id in comments(issue, "base")[0]

    world.finish(world.start(new), files=0)
    world.say(repo, issue, "/oah go on")
    assert len(world.runs(new)) == 2
    repo.label(issue, add=False)
    world.poll()
    assert "the label was removed" in comments(issue, "status")[0]


@pytest.mark.parametrize("on_issue", [True, False])
def test_base_of_an_open_pull_request_is_changed_only_on_the_forge(world, repo, on_issue):
    issue, _, pull = start_pull_request(world, repo)
    item = issue if on_issue else pull
    world.say(repo, item, "/oah base release")
    assert len(world.runs()) == 1 and "Change its base" in comments(item, "declined")[0]
    repo.update(pull, base="release")
    world.say(repo, pull, "/oah rebase")
    assert "`release`" in world.prompt() and "`release`" in comments(pull, "status")[0]


def test_invalid_branch_is_reported_and_can_be_corrected(world, repo):
    issue = repo.open()
    world.say(repo, issue, "/oah base a..b")
    assert not world.sessions() and "name of a branch" in comments(issue, "declined")[0]
    world.say(repo, issue, "/oah base `release`")
    assert starting_point(world.sessions()[0]) == ["release"] * 2
