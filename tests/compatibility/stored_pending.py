"""Fill a deployment with unfinished work: a preview, a held push, a review and a child's message.

The archives have these since 0.7.0.
"""

import re
from pathlib import Path
from typing import Any

from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.gitea import Gitea

NAME = "wiki"
REPOSITORY = f"/repos/bot/{NAME}"
ISSUE = 1
PULL_REQUEST = 2
CHANGE = "/v1/changes/add-note"
START_CHILD = r"""
call() { path=$1; shift; curl -fsS -H "Authorization: Bearer $OAH_RUN_KEY" "$@" "$OAH_API_URL/v1/$path"; }
id() { grep -o '"id":"[^"]*"' | head -1 | cut -d '"' -f 4; }
session=$(call sessions --json '{"agent": "diary-archived"}' | id)
echo "$session" "$(call "sessions/$session/runs" --json '{"input": "child task"}' | id)"
"""
SETTINGS = {"OAH_CHILDREN__AGENTS": '["diary-archived"]', "OAH_MAIL__MESSAGE_TTL_SECONDS": "3000000000"}


def write_forge_work(api: Api, server: Gitea) -> dict[str, Any]:
    """Leave a held push, a review and a preview. No comments may follow those of `stored_review` yet."""
    clone = create_repository(server.directory / NAME, {"README": b"wiki\n"})
    git(clone, "checkout", "-q", "-b", "page")
    (clone / "page").write_text("A page.\n")
    git(clone, "add", "page")
    git(clone, "commit", "-qm", "Add a page")
    _create_repository(server, clone)
    api.call("PUT", "/v1/secrets/WIKI_TOKEN", {"value": server.token})
    fields = {"url": f"{stored_work.ORIGIN}/bot/{NAME}.git", "secret": "WIKI_TOKEN", "sensitive_files": ["task-*"]}
    api.call("PUT", f"/v1/repositories/{NAME}", fields)
    api.call("PUT", f"/v1/repositories/{NAME}/watch", {"session": {"agent": "coder", "env": {"GATE": "data:,"}}})

    comment(server, ISSUE, "/oah Write task-deploy")
    held = await_comment(server, ISSUE, r"/oah push ([0-9a-f]{40})")[1]

    # A pause keeps the review unfinished until a test has given the new server's token to OAH.
    api.call("POST", "/v1/pools/default/cordon", {})
    eventually(lambda: all(each["cordoned"] for each in api.call("GET", "/v1/workers")["items"]), within=60, every=0.2)
    comment(server, PULL_REQUEST, "/oah review")
    await_comment(server, PULL_REQUEST, "<!-- oah:status")
    review = api.call("GET", "/v1/sessions")["items"][0]["id"]
    api.call("POST", f"/v1/sessions/{review}/pause")
    api.call("POST", "/v1/pools/default/uncordon", {})

    start = {"repositories": [NAME], "session": {"agent": "shell"}, "run": {"input": "echo note >> README"}}
    api.finish(api.call("POST", f"{CHANGE}/start", start)["items"][0]["run_id"])
    return {"held": held, "review": review}


def write_child(api: Api) -> dict[str, str]:
    """Let a run start a child, which then receives one message."""
    parent = api.submit(api.create("/v1/sessions", agent="shell"), START_CHILD)
    session, run = api.output(parent).split()
    api.finish(run)
    send_message(api, session, "first message")
    eventually(lambda: list_message_states(api, session) == ["acked"], within=60, every=0.2)
    return {"parent": parent, "session": session, "run": run}


def send_message(api: Api, session: str, text: str) -> None:
    api.call("POST", f"/v1/sessions/{session}/messages", {"text": text})


def list_message_states(api: Api, session: str) -> list[str]:
    return [each["state"] for each in api.call("GET", f"/v1/sessions/{session}/messages")["items"]]


def comment(server: Gitea, number: int, body: str) -> None:
    server.call("POST", f"{REPOSITORY}/issues/{number}/comments", body=body)


def await_comment(server: Gitea, number: int, pattern: str) -> re.Match[str]:
    def search() -> re.Match[str] | None:
        return re.search(pattern, "\n".join(each["body"] for each in list_comments(server) if each["number"] == number))

    return eventually(search, within=120, every=0.5, description=f"a comment with {pattern}")


def list_comments(server: Gitea) -> list[dict[str, Any]]:
    comments = [
        {"id": each["id"], "number": number, "body": each["body"]}
        for number in (ISSUE, PULL_REQUEST)
        for each in server.call("GET", f"{REPOSITORY}/issues/{number}/comments")
    ]
    return sorted(comments, key=lambda each: each["id"])


def restore_forge(server: Gitea, directory: Path, comments: list[dict[str, Any]]) -> None:
    """Give a new server the issue, the pull request and their comments, under the ids that OAH has stored."""
    _create_repository(server, stored_work.clone_bundle(server, directory, NAME))
    for each in comments:
        comment(server, each["number"], each["body"])
    assert list_comments(server) == comments


def _create_repository(server: Gitea, clone: Path) -> None:
    server.call("POST", "/user/repos", name=NAME)
    stored_work.push_branches(server, clone, NAME)
    eventually(lambda: len(server.call("GET", f"{REPOSITORY}/branches")) == 2, within=60, every=0.1)
    password = "test-password"
    account = {"user_name": "outsider", "email": "outsider@example.test", "password": password, "retype": password}
    server.http.post(f"{server.url}/user/sign_up", data=account, headers={"Authorization": ""})
    server.http.cookies.clear()
    issue = {"title": "Deploy the wiki", "body": "The wiki is not online."}
    server.http.post(f"{REPOSITORY}/issues", json=issue, auth=("outsider", password)).raise_for_status()
    server.call("POST", f"{REPOSITORY}/pulls", title="Add a page", base="main", head="page")
