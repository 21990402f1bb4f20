"""Fill a deployment with work that OAH has kept back from a push. The archives have this since 0.11.0."""

from pathlib import Path
from typing import Any

from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.gitea import Gitea

NAME = "store"
REPOSITORY = f"/repos/bot/{NAME}"
COMMENTS = f"{REPOSITORY}/issues/1/comments"


def write_holds(api: Api, server: Gitea) -> dict[str, Any]:
    """Leave a preview, a commit that had a conflict and a queued publication that names its diff.

    No comments may follow those of `stored_pending` yet.
    """
    clone = create_repository(server.directory / NAME, {"README": b"store\n"})
    _create_issue(server, clone)
    api.call("PUT", "/v1/secrets/STORE_TOKEN", {"value": server.token})
    fields = {"url": f"{stored_work.ORIGIN}/bot/{NAME}.git", "secret": "STORE_TOKEN"}
    api.call("PUT", f"/v1/repositories/{NAME}", fields)
    api.call("PUT", f"/v1/repositories/{NAME}/watch", {"session": {"agent": "coder", "env": {"GATE": "data:,"}}})

    server.call("POST", COMMENTS, body="/oah Which pages exist?")
    await_comment(server, "<!-- oah:reply")
    preview = api.call("GET", "/v1/sessions")["items"][0]["id"]
    api.finish(api.submit(preview, "Act on the following: Write task-preview"))

    conflict = api.create("/v1/sessions", agent="shell", repository=NAME)
    api.finish(api.submit(conflict, "echo first > README", publish={}))
    api.finish(api.submit(conflict, "echo own > README; echo kept > kept"))
    git(clone, "pull", "-q", stored_work.remote_url(server, NAME), f"oah/{conflict}")
    (clone / "README").write_text("theirs\n")
    git(clone, "commit", "-qam", "Change the README")
    git(clone, "push", "-q", stored_work.remote_url(server, NAME), f"HEAD:oah/{conflict}")
    api.finish(api.create(f"/v1/sessions/{conflict}/publish"), "failed")

    named = api.create("/v1/sessions", agent="shell", repository=NAME)
    diff = api.call("GET", f"/v1/runs/{api.finish(api.submit(named, 'echo named > named'))}")["session_diff"]["id"]
    api.call("POST", f"/v1/sessions/{named}/pause")
    publication = api.create(f"/v1/sessions/{named}/publish", require_diff=diff)
    return {"preview": preview, "conflict": conflict, "named": named, "publication": publication}


def await_comment(server: Gitea, text: str) -> None:
    eventually(lambda: any(text in each["body"] for each in list_comments(server)), within=120, every=0.5)


def list_comments(server: Gitea) -> list[dict[str, Any]]:
    return [{"id": each["id"], "body": each["body"]} for each in server.call("GET", COMMENTS)]


def list_pushed_files(server: Gitea, branch: str) -> list[str]:
    response = server.http.get(f"{REPOSITORY}/contents", params={"ref": branch})
    return [] if response.status_code == 404 else [each["name"] for each in response.raise_for_status().json()]


def restore_forge(server: Gitea, directory: Path, comments: list[dict[str, Any]]) -> None:
    """Give a new server the repository, its issue and the comments, under the ids that OAH has stored."""
    _create_issue(server, stored_work.clone_bundle(server, directory, NAME))
    for comment in comments:
        server.call("POST", COMMENTS, body=comment["body"])
    assert list_comments(server) == comments


def _create_issue(server: Gitea, clone: Path) -> None:
    server.call("POST", "/user/repos", name=NAME, private=True)
    stored_work.push_branches(server, clone, NAME)
    server.call("POST", f"{REPOSITORY}/issues", title="Add a page", body="The store needs another page.")
