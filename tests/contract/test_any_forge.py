"""The part of the `Project` contract that one token can verify. It runs on the mocks, and on a real Gitea.

With `OAH_TEST_FORGE_URL` and `OAH_TEST_FORGE_TOKEN`, it runs only on that scratch repository. `test_projects.py` has
the cases that need several people, CI jobs or a forge's clock.
"""

import contextlib
import os

import pytest

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.project_factory import HttpProjects
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.forges.review import DiffLine, LineComment
from tests.support import eventually
from tests.support.harnesses.scratch_repository import FILE, TEXT, Scratch
from tests.support.mocks.mock_forge import KINDS, TOKEN, MockForge, serve

pytestmark = pytest.mark.timeout(900)

NAMED = (os.environ.get("OAH_TEST_FORGE_URL"), os.environ.get("OAH_TEST_FORGE_TOKEN"))
FORGES = ["named"] if any(NAMED) else [*KINDS, pytest.param("real-gitea", marks=pytest.mark.system)]


@contextlib.contextmanager
def provide_repository(name):
    """Yield a repository's URL and its token."""
    if name == "named":
        assert all(NAMED), "set both OAH_TEST_FORGE_URL and OAH_TEST_FORGE_TOKEN"
        yield NAMED
    elif name in KINDS:
        with serve(MockForge(name)) as forge:
            yield forge.create().url, TOKEN
    else:
        from tests.support.servers.gitea import gitea_server

        with gitea_server() as server:
            yield server.create({"README": b"scratch\n"}).url, server.token


@pytest.fixture(scope="module", params=FORGES)
def scratch(request):
    with provide_repository(request.param) as (url, token):
        repository = Scratch(url, token)
        try:
            yield repository
        finally:
            repository.clean_up()


@pytest.fixture
def project(scratch):
    return HttpProjects(ForgeClient(), sign=None).connect(scratch.address, scratch.token, None)


def soon(condition):
    """A hosted forge shows some changes only after a while."""
    return eventually(condition, within=120, every=1)


def test_token_may_write_and_sees_who_else_may(project):
    project.verify()
    info = project.describe()
    assert info.id.isdecimal() and info.may_write and info.sees_permissions


def test_issue_is_listed_with_its_label_its_assignment_and_its_end(scratch, project):
    since = project.describe().now
    if not project.has_label():
        project.create_label()
    ref = scratch.open_issue()
    author = project.read_item(ref).author
    scratch.label(ref)
    scratch.assign(ref, author)
    assert project.has_label() and author.login == project.read_login()
    assert soon(lambda: project.read_item(ref).labelling).author == author
    assert soon(lambda: project.find_assignment(ref, author.login)).author == author
    item = project.read_item(ref)
    assert (item.body, item.state, item.assignees) == (TEXT, "open", (author.login,))
    assert all(each.editor in (None, author) for each in project.list_revisions(item))
    scratch.close(ref)
    assert soon(lambda: [each for each in project.list_changes(since) if each.ref == ref and not each.is_open])
    assert project.read_item(ItemRef(ItemKind.ISSUE, 999_999)) is None


def test_comment_is_posted_edited_and_recognised(scratch, project):
    ref = scratch.open_issue()
    posted = project.post_comment(ref, "Working")
    project.edit_comment(ref, posted, "Done")
    assert soon(
        lambda: [c for c in project.read_item(ref).comments if (c.id, c.text, c.by_token) == (posted, "Done", True)]
    )


def test_pull_request_has_its_branches_and_a_review_thread(scratch, project):
    def read_lines():
        return [each for each in project.read_item(ref).comments if each.kind == "line"]

    ref, branch, commit = scratch.open_pull_request()
    assert soon(lambda: project.read_item(ref).conflicts is False)
    item = project.read_item(ref)
    assert (item.branch, item.base, item.head, item.from_fork) == (branch, scratch.base, commit, False)
    [file] = soon(lambda: project.read_diff(ref, commit))
    assert (file.path, file.old_path, "\n+three = 3" in file.hunks) == (FILE, FILE, True)
    assert project.read_diff(ref, "0" * 40) is None
    remark = LineComment(path=FILE, old_path=FILE, lines=(DiffLine(None, 3, ""),), is_old=False, text="First")
    assert project.post_review(ref, commit, "Summary", [remark])
    assert soon(lambda: [each for each in project.read_item(ref).comments if each.text == "Summary" and each.by_token])
    assert project.post_in_discussion(ref, soon(read_lines)[0].discussion, "Second")
    first, second = soon(lambda: len(found := read_lines()) == 2 and found)
    assert (first.text, second.text, first.place, first.by_token) == ("First", "Second", f"{FILE}:3", True)
    assert first.discussion == second.discussion


def test_failed_check_is_listed_and_changes_the_summary(scratch, project):
    def summarize():
        return project.summarize_pull_requests([ref.number])[ref.number]

    ref, _, commit = scratch.open_pull_request()
    assert soon(lambda: summarize().conflicts is False)
    before = summarize()
    scratch.report_failure(commit, "scratch")
    [check] = soon(lambda: [each for each in project.list_checks(commit) if each.name == "scratch"])
    assert (before.head, check.state, check.description) == (commit, "failed", "2 failed")
    assert soon(lambda: summarize().checks != before.checks)


def test_unsent_comments_of_the_tokens_owner_are_never_published(scratch, project):
    ref, _, commit = scratch.open_pull_request()
    assert soon(lambda: project.read_diff(ref, commit))
    remark = LineComment(path=FILE, old_path=FILE, lines=(DiffLine(None, 3, ""),), is_old=False, text="First")
    assert project.post_review(ref, commit, "Summary", [remark])
    [first] = soon(lambda: [each for each in project.read_item(ref).comments if each.kind == "line"])
    scratch.write_draft(ref, "Unsent")
    assert not project.post_review(ref, commit, "Second summary", [remark])
    project.post_in_discussion(ref, first.discussion, "Reply")
    assert [each for each in project.read_item(ref).comments if "Unsent" in each.text] == []
    assert not project.post_review(ref, commit, "Third summary", [remark]), "the draft was deleted"
