"""Fill a deployment with an environment file, a grant, a spare directory and a direct session, as 0.6.0 has them."""

import shutil
from pathlib import Path
from typing import Any

from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository
from tests.support.servers.gitea import Gitea

DIRECT_AGENT = "claude-code-direct"
ENVIRONMENT_FILE = f"""
setup = [
  "git clone -q {stored_work.ORIGIN}/bot/protos.git fetched",
  "cat fetched/version >> installed",
  "rm -rf fetched",
  'export TOOLS="$PWD/tools"',
]
setup_inputs = ["lock"]
check = ["test -s installed", "test ! -e broken"]
reads = ["protos"]

[env]
STAGE = "test"
"""
REPOSITORIES = {
    "protos": {"version": b"1.1\n"},
    "app": {"lock": b"1\n", "oah-env.toml": ENVIRONMENT_FILE.encode()},
}


def settings() -> dict[str, str]:
    return {"OAH_WORKER__PATH": real_agents.path("claude-code")}


def write_environment(api: Api, server: Gitea) -> dict[str, Any]:
    """Run a session of `app`, which caches its setup. Return its id, and the paths whose content must not change."""
    api.call("PUT", "/v1/secrets/APP_TOKEN", {"value": server.token})
    for name, files in REPOSITORIES.items():
        _create_repository(server, name, create_repository(server.directory / name, files))
        fields = {"url": f"{stored_work.ORIGIN}/bot/{name}.git", "secret": "APP_TOKEN"}
        api.call("PUT", f"/v1/repositories/{name}", fields | ({"reads": ["protos"]} if name == "app" else {}))
    session = api.create("/v1/sessions", agent="shell", repository="app")
    run = api.finish(api.submit(session, "echo 1 > change"))
    paths = [f"/v1/runs/{run}", f"/v1/runs/{run}/steps", "/v1/repositories/app/environment-file"]
    return {"session": session, "paths": paths}


def write_direct_session(api: Api, model_url: str) -> str:
    """Start a conversation with Claude Code. The model's URL is a secret, so that a test can replace it."""
    api.call("PUT", "/v1/secrets/MODEL_URL", {"value": model_url})
    env = {"ANTHROPIC_BASE_URL": {"secret": "MODEL_URL"}, "ANTHROPIC_API_KEY": "dummy"}
    session = api.create("/v1/sessions", agent=DIRECT_AGENT, env=env)
    api.finish(api.submit(session, "first-prompt"))
    return session


def copy_spares(directory: Path, target: Path) -> None:
    """Copy the spare of `app` as a killed worker would leave it. A worker that drains deletes its spares."""
    pattern = "work/.spares/*/*/setup/**/installed"
    eventually(lambda: list(directory.glob(pattern)), within=120, every=0.5, description="the spare is built")
    for spares in directory.glob("*/.spares"):
        shutil.copytree(spares, target / spares.relative_to(directory), symlinks=True)


def restore_forge(server: Gitea, directory: Path) -> None:
    for name in REPOSITORIES:
        _create_repository(server, name, stored_work.clone_bundle(server, directory, name))


def _create_repository(server: Gitea, name: str, clone: Path) -> None:
    server.call("POST", "/user/repos", name=name, private=True)
    stored_work.push_branches(server, clone, name)
