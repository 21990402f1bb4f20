"""Post the result of `/oah review` on each forge, also after a push and for the second time."""

import pytest

from tests.support.harnesses.watch_world import comments
from tests.support.mocks.mock_forge import KINDS, line_comments

pytestmark = pytest.mark.parametrize("kind", KINDS)


def tag(line, remark="Wrong", path="a.py", more=""):
    return f'<line-comment path="{path}" line="{line}"{more}>{remark}</line-comment>'


def start_review(world, repo, pull):
    world.say(repo, pull, "/oah review")
    return world.start(world.sessions()[-1])


def review(world, repo, pull, *parts, **result):
    world.finish(start_review(world, repo, pull), reply="\n".join(parts), files=0, **result)
    world.poll(2)


def summaries(pull):
    return [each.text for each in pull.reviews if each.text] + comments(pull, "review")


def test_thirty_findings_arrive_as_one_review_that_names_its_commit(world, repo):
    pull = repo.open(branch="topic")
    pull.files = {"a.py": "@@ -0,0 +1,30 @@\n" + "".join(f"+line number {n:03}\n" for n in range(30))}
    review(world, repo, pull, "Many remarks.", *map(tag, range(1, 31)), tag(5, "Unchanged caller", path="b.py"))
    [posted] = pull.reviews
    assert (len(posted.lines), comments(pull, "review"), world.errors()) == (30, [], [])
    assert all(each in posted.text for each in (pull.head[:12], "Many remarks.", "`b.py:5`\n\nUnchanged caller"))


def test_range_renamed_file_and_deleted_line_get_their_places(world, repo, kind):
    pull = repo.open(branch="topic")
    pull.files = {("old.py", "new.py"): "@@ -7,3 +9,3 @@\n same\n-removed\n+added\n also same\n"}
    suggestion = tag("10-11", "Join them<suggestion>both</suggestion>", "new.py")
    review(world, repo, pull, suggestion, tag(8, "Keep it", "new.py", ' side="old"'))
    first, second = line_comments(pull)
    assert (first.path, first.line, second.line) == ("new.py", (10, 11) if kind == "github" else 11, -8)
    assert first.text.endswith(f"```suggestion{':-1+0' * (kind == 'gitlab')}\nboth\n```")


@pytest.mark.parametrize("is_late", [False, True])
def test_push_during_the_review_puts_the_findings_into_the_summary(world, repo, is_late):
    def push_while_the_diff_is_read(phase, method, path):
        if phase == "before" and path.endswith(("/files", "diffs", ".diff")):
            repo.push(pull)

    pull = repo.open(branch="topic")
    fence, reviewed = start_review(world, repo, pull), pull.head
    if is_late:
        world.forge.hook = push_while_the_diff_is_read
    else:
        repo.push(pull)
    world.finish(fence, reply=tag(3), files=0)
    world.poll(2)
    [summary] = summaries(pull)
    assert line_comments(pull) == []
    assert all(each in summary for each in (reviewed[:12], "has changed since", "`a.py:3`\n\nWrong"))


def test_second_review_starts_from_the_last_completed_one_and_drops_only_equal_findings(world, repo):
    pull = repo.open(branch="topic")
    first = pull.head
    review(world, repo, pull, tag(3))
    assert "last review" not in world.prompt()
    repo.push(pull)
    review(world, repo, pull, "", error="provider_quota")
    repo.push(pull)
    world.leader = world.new_leader()
    review(world, repo, pull, tag(3), tag(3, "Another fault"), tag(4, "New"))
    assert f"covered commit {first}" in world.prompt() and "Wrong" in world.prompt()
    assert [each.line for each in line_comments(pull)] == [3, 3, 4]
    [status] = comments(pull, "status")
    assert f"up to {pull.head[:12]} · 0.75 USD" in status and world.sessions()[-1].id in status


@pytest.mark.parametrize("phase", ["before", "after"])
def test_review_is_posted_once_although_the_leader_dies_at_its_last_request(world, repo, phase):
    def die(at, method, path):
        if (at, method) == (phase, "POST") and path.endswith(("/reviews", "/bulk_publish")):
            world.forge.hook = lambda *_: None
            raise KeyboardInterrupt

    pull = repo.open(branch="topic")
    world.finish(start_review(world, repo, pull), reply=tag(3), files=0)
    world.forge.hook = die
    with pytest.raises(KeyboardInterrupt):
        world.poll()
    world.leader = world.new_leader()
    world.poll(5)
    assert (len(summaries(pull)), len(line_comments(pull)), pull.drafts) == (1, 1, [])


@pytest.mark.parametrize("problem", ["diff", "review"])
def test_review_becomes_a_comment_if_the_forge_refuses_it(world, repo, problem):
    pull = repo.open(branch="topic")
    pull.refuses_lines = problem == "review"
    world.forge.forbidden = r"/files|diffs|\.diff" if problem == "diff" else None
    review(world, repo, pull, "One remark.", tag(3))
    [summary] = comments(pull, "review")
    assert ("One remark." in summary, "Wrong" in summary, pull.reviews, pull.drafts) == (True, True, [], [])
    assert b"oah_watch_reviews_unplaced_total 1.0" in world.telemetry.exposition()[0]
