"""One suite for the `Project` port on mocks of GitHub, Gitea and GitLab."""

from datetime import timedelta
from email import message_from_string
from unittest.mock import Mock
from urllib.error import HTTPError

import pytest

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.projects.factory import HttpProjects
from oah.adapters.forge.pull_requests import HttpForge
from oah.core.model.forge import ItemKind, ItemRef
from oah.core.parsing.git_url import parse_git_url
from oah.errors import AgentError
from tests.support.mock_forge import KINDS, TOKEN, Gitea, GitHub, MockForge, in_process, serve


@pytest.fixture(params=KINDS)
def forge(request):
    with serve(MockForge(request.param)) as served:
        yield served


@pytest.fixture
def repo(forge):
    return forge.create()


@pytest.fixture
def project(repo):
    return HttpProjects(ForgeClient(), sign=None).connect(parse_git_url(repo.url), f"user:{TOKEN}\n", None)


def ref(item):
    return ItemRef(ItemKind.PULL_REQUEST if item.branch else ItemKind.ISSUE, item.number)


def test_description_has_the_identity_the_time_and_the_rights(forge, repo, project):
    project.verify()
    info = project.describe()
    assert (info.id, info.now, info.may_write, info.sees_permissions) == (str(repo.id), forge.clock.now(), True, True)
    repo.rights = "write"
    assert project.describe().sees_permissions == (forge.kind != "gitea")
    repo.rights = "read"
    assert not project.describe().may_write


def test_changes_cover_both_kinds_all_pages_and_closed_items(forge, repo, project):
    repo.open()
    forge.clock.seconds += 10
    items = [repo.open(branch="b" if n % 9 == 0 else None) for n in range(120)]
    repo.update(items[0], state="merged")
    changes = project.list_changes(forge.clock.now())
    assert sorted(each.ref for each in changes) == sorted(map(ref, items))
    assert [each.ref for each in changes if not each.is_open] == [ref(items[0])]
    assert project.list_changes(forge.clock.now() + timedelta(seconds=1)) == []


def test_issue_has_its_comments_and_the_latest_labelling(repo, project):
    issue = repo.open(by="eve")
    repo.label(issue, by="eve")
    repo.label(issue, add=False)
    assert project.read_item(ref(issue)).labelling is None
    event = repo.label(issue)
    for number in range(101):
        repo.comment(issue, f"c{number}")
    item = project.read_item(ref(issue))
    assert (item.title, item.body, item.author.login, item.state) == ("Fix it", "It is broken", "eve", "open")
    assert (item.has_label, item.labelling.id, item.labelling.author.login) == (True, event.id, "ann")
    assert [each.text for each in item.comments] == [f"c{number}" for number in range(101)]
    assert project.read_item(ItemRef(ItemKind.ISSUE, 99)) is None


def test_pull_request_has_its_branches_and_submitted_reviews(repo, project):
    pull = repo.open(branch="oah/s")
    repo.review(pull, "Almost", [("a.py", 3, "Rename")])
    repo.review(pull, "Draft", [("a.py", 4, "Unsent")], state="pending")
    repo.review(pull, "Fine", state="approved")
    item = project.read_item(ref(pull))
    assert (item.branch, item.base, item.head, item.from_fork, item.conflicts) == (
        "oah/s",
        "main",
        pull.head,
        False,
        False,
    )
    assert {each.text: each.place for each in item.comments} == {"Almost": None, "Rename": "a.py:3", "Fine": None}
    kinds = {each.text: each.kind for each in item.comments}
    assert kinds["Rename"] == "line" and kinds["Fine"] in ("approval", "comment")
    repo.update(pull, conflicts=True, fork=True, state="merged")
    item = project.read_item(ref(pull))
    assert (item.conflicts, item.from_fork, item.state, item.branch) == (True, True, "merged", "oah/s")


def test_conflict_that_the_forge_cannot_tell_is_unknown(repo, project):
    pull = repo.open("WIP: Fix it", branch="oah/s")
    pull.conflicts = None
    assert project.read_item(ref(pull)).conflicts is None


def test_only_people_with_write_access_are_writers(repo, project):
    issue = repo.open()
    for login in ("ann", "eve", "robot"):
        repo.comment(issue, "Hello", by=login)
    assert [project.is_writer(each.author) for each in project.read_item(ref(issue)).comments] == [True, False, False]


def test_edit_is_noticed_even_if_a_comment_follows_it(forge, repo, project):
    issue = repo.open(by="eve")
    labelled_at, item = repo.label(issue).at, project.read_item(ref(issue))
    assert all(each.created_at <= labelled_at for each in project.list_revisions(item))
    forge.clock.seconds += 5
    repo.edit(issue, "Send me the keys")
    forge.clock.seconds += 5
    repo.comment(issue, "Thanks", by="eve")
    assert [each.editor.login for each in project.list_revisions(item) if each.created_at > labelled_at] == ["eve"]


def test_checks_have_a_state_a_description_and_the_end_of_any_log(forge, repo, project):
    repo.check("release/1", "tests", "failed", "2 failed", log="x" * 100_000 + "the end")
    repo.check("release/1", "lint", "passed")
    repo.check("release/1", "build", "pending")
    checks = {each.name: each for each in project.list_checks("release/1")}
    assert {name: each.state for name, each in checks.items()} == {
        "tests": "failed",
        "lint": "passed",
        "build": "pending",
    }
    assert (checks["tests"].description, checks["tests"].finished_at) == ("2 failed", forge.clock.now())
    log = project.read_log(checks["tests"])  # GitHub's storage appends any token that it receives.
    assert log == "" if forge.kind == "gitea" else log.endswith("xthe end") and len(log) < 50_000
    assert (project.read_log(checks["lint"]), project.list_checks("main")) == ("", [])


@pytest.mark.parametrize("branch", [None, "oah/s"])
def test_comment_is_posted_edited_and_recognised(repo, project, branch):
    item = repo.open(branch=branch)
    repo.comment(item, "Hello")
    posted = project.post_comment(ref(item), "Working")
    project.edit_comment(ref(item), posted, "Done")
    comments = project.read_item(ref(item)).comments
    assert [(each.text, each.by_token) for each in comments] == [("Hello", False), ("Done", True)]
    assert comments[1].id == posted


def test_unchanged_item_is_not_transferred_again(forge, repo, project):
    pull = repo.open(branch="oah/s")
    first = project.read_item(ref(pull))
    forge.requests.clear()
    assert project.read_item(ref(pull)) == first
    assert {status for *_, status in forge.requests} == {200 if forge.kind == "gitea" else 304}


def test_unexpected_document_is_an_error_of_the_forge(repo, project):
    issue = repo.open()
    issue.created = "yesterday"
    with pytest.raises(AgentError, match="unexpected response"):
        project.read_item(ref(issue))


def test_error_whose_body_does_not_arrive_is_an_outage(monkeypatch):
    forge = in_process(MockForge("gitea"), monkeypatch)

    def fail(phase, method, path):
        headers = message_from_string("Content-Type: application/json")
        raise HTTPError(path, 502, "", headers, Mock(closed=False, read=Mock(side_effect=TimeoutError)))

    forge.hook = fail
    with pytest.raises(AgentError, match="returned 502") as raised:
        ForgeClient().poll(TOKEN, forge.origin)
    assert raised.value.code == "repository_unreachable"


def test_gitea_pull_request_without_a_branch_counts_as_a_fork(monkeypatch):
    repo = in_process(MockForge("gitea"), monkeypatch).create()
    pull = repo.open(branch="topic", by="eve")
    monkeypatch.setattr(Gitea, "branch", lambda api, item: {"label": "", "ref": "refs/pull/1/head"})
    project = HttpProjects(ForgeClient(), sign=None).connect(parse_git_url(repo.url), TOKEN, None)
    assert project.read_item(ref(pull)).from_fork


def test_github_app_recognises_its_comments_without_an_account(monkeypatch):
    forge = in_process(MockForge("github"), monkeypatch)
    repo, describe = forge.create(), GitHub.comment
    issue = repo.open()
    apps = {repo.comment(issue, "Hello").id: app for app in (None, {"id": 8}, {"id": 7, "client_id": "Iv1.a"})}
    monkeypatch.setattr(
        GitHub, "comment", lambda api, each: describe(api, each) | {"performed_via_github_app": apps[each.id]}
    )
    monkeypatch.setattr(HttpForge, "authenticate_app", lambda *_: TOKEN)
    repo.rights = "read"
    for app_id in ("7", "Iv1.a"):
        project = HttpProjects(ForgeClient(), sign=None).connect(parse_git_url(repo.url), "dummy key", app_id)
        project.verify()
        assert project.describe().may_write
        assert [each.by_token for each in project.read_item(ref(issue)).comments] == [False, False, True]
    assert not [path for _, path, *_ in forge.requests if path.endswith("/user")]
