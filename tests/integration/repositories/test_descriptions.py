"""Publish the agent's commit messages, titles and descriptions, with real git."""

import pytest

from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

TEMPLATE = {".github/PULL_REQUEST_TEMPLATE.md": b"## Risks\n", "app": b"1\n"}


def texts(name):
    commit = f"<commit-message>Add {name}\n\nIt was missing.</commit-message>"
    return lambda: f"Sure.\n{commit}<pr-title>Title {name}</pr-title><pr-description>Body {name}</pr-description>"


@pytest.mark.release
def test_texts_follow_the_change_until_a_person_edits_them(published):
    session = published(TEMPLATE)
    session.describe = texts("a")
    session.run("echo first > a; echo mine > .github/PULL_REQUEST_TEMPLATE.md")
    opened = session.server.open
    assert (opened.title, "\nBody a\n" in opened.description, "Done." in opened.description) == ("Title a", True, False)
    message = git(session.server.path, "log", "-1", "--format=%B", BRANCH)
    assert message.strip() == "Add a\n\nIt was missing.\n\nOAH-Session: ses_1"
    assert "+first" in session.prompts[0] and "pull requests:\n`````\n## Risks\n" in session.prompts[0]

    opened.title, session.describe = "A person's title", texts("b")
    session.run("echo b > b")
    assert (opened.title, "Body b" in opened.description) == ("A person's title", True)
    assert "Commits so far:\n`````\nAdd a\n" in session.prompts[1]
    session.run("true")
    session.describe = lambda: None
    session.run("echo c > c")
    assert (len(session.prompts), "Body b" in opened.description) == (3, True)
    assert session.server.subjects() == ["Add a", "Add b", "Update c"]


@pytest.mark.journey
def test_describing_turns_edits_are_not_published_and_it_is_not_repeated_after_a_kill(published):
    session = published(setup="echo local > app")

    def meddle():
        assert session.shell("echo x > notes; git add notes; git commit -qm Notes; rm a").returncode == 0
        return texts("a")()

    session.describe = meddle
    result = session.run("echo a > a", kill_at=session.server.head, move=True)
    assert (result.attempts, len(session.prompts), result.warned("not published: `a`", "`notes`")) == (2, 1, True)
    assert (session.server.changes(), session.server.subjects()) == ({"a"}, ["Add a"])
    assert session.shell("ls; cat app").stdout.split() == ["app", "notes", "local"]


@pytest.mark.release
@pytest.mark.parametrize(("move", "check"), [(False, None), (True, None), (True, "echo formatted > a")])
def test_kill_while_describing_repeats_only_that_turn_and_publishes_none_of_its_edits(published, move, check):
    session = published(check=check)

    def meddle():
        session.describe = texts("a")
        assert session.shell("echo x > notes").returncode == 0
        session.die()

    session.describe = meddle
    result = session.run("echo a > a", move=move)
    assert (result.attempts, result.turns, result.warned("not published: `notes`")) == (2, 1, not move)
    assert git(session.server.path, "show", f"{BRANCH}:a").strip() == ("formatted" if check else "a")
    assert (session.server.changes(), session.server.subjects()) == ({"a"}, ["Add a"])


@pytest.mark.release
def test_texts_about_work_that_is_merged_meanwhile_do_not_describe_the_next_pull_request(published):
    session = published()
    session.describe = texts("a")
    session.run("echo a > a")
    session.describe = texts("b")
    session.run("echo b > b", during=lambda: session.server.merge("squash", delete=True))
    assert (session.server.open.title, session.server.subjects()) == ("Update b", ["Add b"])


def test_callers_texts_need_no_turn_and_outlast_the_agents(published):
    session = published()
    session.describe, session.publishing = texts("b"), {"title": "Mine", "body": "My body", "draft": True}
    session.run("echo a > a")
    opened, session.publishing = session.server.open, {}
    assert (session.prompts, opened.wants_draft) == ([], True)
    session.run("echo b > b")
    assert (opened.title, "My body" in opened.description) == ("Mine", True)
    assert session.server.subjects() == ["Mine", "Add b"]
