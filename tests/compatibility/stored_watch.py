"""Fill a deployment with a watched repository and an answered issue. Releases have watches since 0.4.0."""

import json
import sys
from pathlib import Path
from typing import Any

from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.agents import task_agent
from tests.support.samples.git_repos import create_repository
from tests.support.servers.gitea import Gitea

NAME = "site"
COMMENTS = f"/repos/bot/{NAME}/issues/1/comments"
SETTINGS = {"OAH_WATCH__POLL_SECONDS": "1"}


def install_profile(directory: Path) -> Path:
    """Install the agent's profile and return its path. It names this machine's Python, so no archive has it."""
    path = directory / "agents.d" / "coder.toml"
    path.write_text(f'kind = "acp"\nargv = {json.dumps([sys.executable, "-I", "-S", task_agent.__file__])}\n')
    return path


def write_watch(api: Api, server: Gitea) -> dict[str, Any]:
    """Let OAH answer one comment, and return its session. No other comment may exist yet: see `restore_forge`."""
    _create_issue(server, create_repository(server.directory / NAME, {"README": b"site\n"}))
    api.call("PUT", "/v1/secrets/SITE_TOKEN", {"value": server.token})
    api.call("PUT", f"/v1/repositories/{NAME}", {"url": f"{stored_work.ORIGIN}/bot/{NAME}.git", "secret": "SITE_TOKEN"})
    api.call("PUT", f"/v1/repositories/{NAME}/watch", {"session": {"agent": "coder", "env": {"GATE": "data:,"}}})
    server.call("POST", COMMENTS, body="/oah Which pages exist?")
    eventually(lambda: list_replies(server), within=120, every=0.5, description="the reply")
    [session] = [each["id"] for each in api.call("GET", "/v1/sessions")["items"] if each["agent"] == "coder"]
    return {"session": session}


def list_comments(server: Gitea) -> list[dict[str, Any]]:
    return [{"id": each["id"], "body": each["body"]} for each in server.call("GET", COMMENTS)]


def list_replies(server: Gitea) -> list[str]:
    return [each["body"] for each in list_comments(server) if each["body"].startswith("<!-- oah:reply")]


def restore_forge(server: Gitea, directory: Path, comments: list[dict[str, Any]]) -> None:
    """Give a new server the repository, its issue and the comments, under the ids that OAH has stored."""
    _create_issue(server, stored_work.clone_bundle(server, directory, NAME))
    for comment in comments:
        server.call("POST", COMMENTS, body=comment["body"])
    assert list_comments(server) == comments


def _create_issue(server: Gitea, clone: Path) -> None:
    server.call("POST", "/user/repos", name=NAME, private=True)
    stored_work.push_branches(server, clone, NAME)
    server.call("POST", f"/repos/bot/{NAME}/issues", title="Add a page", body="The site needs another page.")
