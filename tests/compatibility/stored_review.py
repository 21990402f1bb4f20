"""Fill a deployment with a watched repository and a finished review. The archives have these since 0.6.0."""

from pathlib import Path
from typing import Any

from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.gitea import Gitea

NAME = "blog"
COMMENTS = f"/repos/bot/{NAME}/issues/1/comments"


def write_review(api: Api, server: Gitea) -> dict[str, Any]:
    """Let OAH review a pull request. Only the comments of `stored_watch` may exist yet: see `restore_forge`."""
    clone = create_repository(server.directory / NAME, {"README": b"blog\n"})
    git(clone, "checkout", "-q", "-b", "post")
    (clone / "post").write_text("A post.\n")
    git(clone, "add", "post")
    git(clone, "commit", "-qm", "Add a post")
    _open_pull_request(server, clone)
    api.call("PUT", "/v1/secrets/BLOG_TOKEN", {"value": server.token})
    api.call("PUT", f"/v1/repositories/{NAME}", {"url": f"{stored_work.ORIGIN}/bot/{NAME}.git", "secret": "BLOG_TOKEN"})
    api.call("PUT", f"/v1/repositories/{NAME}/watch", {"session": {"agent": "coder", "env": {"GATE": "data:,"}}})
    [session] = request_review(api, server)
    return {"session": session}


def request_review(api: Api, server: Gitea) -> list[str]:
    """Wait for one more review to be posted and closed. Return the sessions of all reviews, the oldest first."""
    posted = len(list_reviews(server))
    server.call("POST", COMMENTS, body="/oah review")
    eventually(lambda: len(list_reviews(server)) > posted, within=120, every=0.5, description="the review")
    eventually(lambda: {each["state"] for each in _list_sessions(api)} == {"closed"}, within=60, every=0.5)
    return [each["id"] for each in reversed(_list_sessions(api))]


def list_comments(server: Gitea) -> list[dict[str, Any]]:
    return [{"id": each["id"], "body": each["body"]} for each in server.call("GET", COMMENTS)]


def list_reviews(server: Gitea) -> list[str]:
    return [each["body"] for each in list_comments(server) if each["body"].startswith("<!-- oah:review")]


def restore_forge(server: Gitea, directory: Path, comments: list[dict[str, Any]]) -> None:
    """Give a new server the pull request and its comments, under the ids that OAH has stored."""
    _open_pull_request(server, stored_work.clone_bundle(server, directory, NAME))
    for comment in comments:
        server.call("POST", COMMENTS, body=comment["body"])
    assert list_comments(server) == comments


def _list_sessions(api: Api) -> list[dict[str, Any]]:
    return [each for each in api.call("GET", "/v1/sessions?limit=100")["items"] if NAME in each["labels"].values()]


def _open_pull_request(server: Gitea, clone: Path) -> None:
    server.call("POST", "/user/repos", name=NAME, private=True)
    stored_work.push_branches(server, clone, NAME)
    eventually(lambda: len(server.call("GET", f"/repos/bot/{NAME}/branches")) == 2, within=60, every=0.1)
    server.call("POST", f"/repos/bot/{NAME}/pulls", title="Add a post", base="main", head="post")
