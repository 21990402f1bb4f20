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
