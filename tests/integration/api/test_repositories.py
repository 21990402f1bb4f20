"""Store repositories, and keep their credentials on their own host."""

import pytest

from oah.errors import RequestError

URL = "https://git.example.test/team/shop.git"


@pytest.fixture
def client(api):
    api.client("manager").set_repository("shop", URL, secret="GIT", check="make test", fix_turns=5)
    return api.client("manager")


def test_session_keeps_a_copy_of_the_stored_repository_with_its_overrides(client):
    session = client.create_session("shell", repository={"name": "shop", "ref": "next", "fix_turns": 2})
    [stored] = client.repositories()
    assert client.delete_repository("shop") == stored
    assert client.repositories() == []
    assert client.session(session["id"])["repository"] == {**stored, "ref": "next", "fix_turns": 2}


def test_open_session_follows_the_stored_repository_except_for_its_overrides_and_starting_point(apis):
    client = apis.client("manager")
    client.set_repository("shop", URL, secret="GIT", check="make test", fix_turns=5)
    session = client.create_session("shell", repository={"name": "shop", "fix_turns": 5})["id"]
    fields = {"secret": "GIT", "setup": "make", "signing_secret": "KEY"}
    client.set_repository("shop", f"{URL}/moved", ref="next", fix_turns=1, **fields)
    client.delete_repository("shop")
    assert client.session(session)["repository"] == {"name": "shop", "url": f"{URL}/moved", "fix_turns": 5, **fields}


def test_deleted_repository_loses_its_read_grants_also_if_its_name_returns(client):
    for name, reads in (("lib", ["lib"]), ("app", ["lib", "shop"]), ("tool", ["lib"])):
        client.set_repository(name, URL, reads=reads)
    session = client.create_session("shell", repository="app")["id"]
    client.delete_repository("lib")
    client.set_repository("lib", f"{URL}/private")
    grants = {each["name"]: each.get("reads") for each in client.repositories()}
    assert grants == {"app": ["shop"], "lib": None, "shop": None, "tool": None}
    assert client.session(session)["repository"]["reads"] == ["shop"]


def test_stored_repository_reserves_its_signing_key_and_gives_each_session_a_branch(client):
    stored = client.set_repository("shop", URL, signing_secret="KEY", branch="bot/{session}")
    assert client.repositories() == [stored]
    with pytest.raises(RequestError, match="belongs to repository shop"):
        client.create_session("shell", env={"KEY": {"secret": "KEY"}})
    with pytest.raises(RequestError, match="a branch without"):
        client.set_repository("shop", URL, branch="shared")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"repository": "shpo"}, "unknown repository"),
        ({"repository": "shop", "cwd": "/srv"}, "only one of"),
        ({"repository": {"url": URL, "ref": "--force"}}, "branch, tag or commit"),
        ({"repository": {"name": "shop", "url": "https://other.test/a"}}, "either"),
        ({"repository": {"name": "shop", "web_url": "https://other.test/a"}}, "cannot be overridden"),
        ({"repository": {"url": "https://other.test/a", "secret": "GIT"}}, "belongs to repository shop"),
        ({"repository": {"url": URL.replace("https", "http"), "api_secret": "GIT"}}, "belongs to repository shop"),
        ({"env": {"TOKEN": {"secret": "GIT"}}}, "belongs to repository shop"),
        ({"repository": {"name": "shop", "signing_secret": "OTHER"}}, "cannot be overridden"),
        ({"repository": {"name": "shop", "branch": "a/{user}"}}, "name of a branch"),
        ({"repository": {"name": "shop", "base": "refs/tags/v1"}}, "name of a branch"),
        ({"repository": {"name": "shop", "directory": "a/../.."}}, "below the top"),
        ({"repository": {"name": "shop", "author": "bot@example.test"}}, "expected NAME"),
        ({"repository": {"name": "shop", "pull_request": 7, "branch": "a"}}, "cannot be combined"),
        ({"repository": {"url": URL, "pull_request": 7}}, "needs a token"),
        ({"repository": {"url": URL, "app_id": "7"}}, "private key"),
        ({"auto_publish": "branch"}, "with a repository"),
        ({"repository": URL, "auto_publish": "pull_request"}, "needs a token"),
    ],
)
def test_invalid_session_is_refused(client, fields, message):
    with pytest.raises(RequestError, match=message):
        client.create_session("shell", **fields)


def test_publish_is_queued_behind_the_sessions_runs(client):
    session = client.create_session("shell", repository="shop")["id"]
    runs = [client.submit(session, "true")["id"], client.publish(session, pull_request=True)["id"]]
    assert [each["id"] for each in client.session_queue(session)] == runs
    with pytest.raises(RequestError, match="no diff"):
        client.session_diff(session)
    with pytest.raises(RequestError, match="with a repository"):
        client.publish(client.create_session("shell")["id"])


def test_update_changes_only_the_given_fields(client):
    session = client.create_session("shell", repository="shop")["id"]
    expected = {"name": "shop", "url": URL, "secret": "GIT", "check": "make check"}
    assert client.update_repository("shop", check="make check", fix_turns=None) == expected
    assert client.repositories() == [expected] == [client.session(session)["repository"]]


@pytest.mark.parametrize(
    ("name", "changes", "problem"),
    [
        ("shop", {"url": None}, "the repository's URL"),
        ("shop", {"branch": "shared"}, "a branch without"),
        ("shop", {"env": {"TOKEN": {"secret": "GIT"}}}, "belongs to repository shop"),
        ("other", {"check": "true"}, "repository other not found"),
    ],
)
def test_update_is_validated_together_with_the_stored_fields(client, name, changes, problem):
    before = client.repositories()
    with pytest.raises(RequestError, match=problem):
        client.update_repository(name, **changes)
    assert client.repositories() == before
