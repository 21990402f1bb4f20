"""Fill a deployment with secrets, snapshots, a fork and an open pull request. Releases have these since 0.3.0."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.gitea import Gitea, gitea_server

SECRET = "stored-before-the-upgrade"
REPOSITORY = "/repos/bot/shop"
# The stored URL must not name a port, because each Gitea gets a new one. Workers reach it as their HTTP proxy instead.
ORIGIN = "http://git.localhost"


@contextmanager
def forge() -> Iterator[Gitea]:
    """Run Gitea with the empty repository `shop`."""
    with gitea_server() as server:
        server.call("POST", "/user/repos", name="shop", private=True)
        yield server


def settings(server: Gitea) -> dict[str, str]:
    return {"OAH_WORKER__REPOSITORIES": f"{ORIGIN}/", "http_proxy": server.url, "no_proxy": "127.0.0.1"}


def remote_url(server: Gitea, name: str = "shop") -> str:
    return f"{server.url}/bot/{name}.git".replace("//", f"//bot:{server.token}@")


def push_branches(server: Gitea, clone: Path, name: str = "shop") -> None:
    git(clone, "push", "-q", remote_url(server, name), "main")
    git(clone, "push", "-q", remote_url(server, name), "--all")
    eventually(lambda: not server.call("GET", f"/repos/bot/{name}")["empty"], within=60, every=0.1)


def write_work(api: Api, server: Gitea) -> dict[str, Any]:
    """Create the sessions. Return their ids, and the paths whose content must not change."""
    api.call("PUT", "/v1/secrets/TOKEN", {"value": SECRET})
    files = api.create("/v1/sessions", agent="shell", env={"TOKEN": {"secret": "TOKEN"}})
    layout = "mkdir empty; yes oah | head -c 1500000 > large; ln -s note link; echo 'echo ran' > tool; chmod +x tool"
    first = api.finish(api.submit(files, f"{layout}; echo one > note; echo home > ~/kept; echo $TOKEN"))
    second = api.finish(api.submit(files, "echo two > note"))
    fork = api.create(f"/v1/sessions/{files}/fork", run_id=first)

    push_branches(server, create_repository(server.directory / "clone", {"README": b"shop\n"}))
    api.call("PUT", "/v1/secrets/GIT_TOKEN", {"value": server.token})
    repository = {"url": f"{ORIGIN}/bot/shop.git", "secret": "GIT_TOKEN", "check": "test -s installed"}
    api.call("PUT", "/v1/repositories/shop", repository | {"setup": "echo once >> installed"})
    shop = api.create("/v1/sessions", agent="shell", repository="shop")
    published = api.finish(api.submit(shop, "echo 1 > published", publish={"pull_request": True}))
    unpublished = api.finish(api.submit(shop, "echo 2 > unpublished"))
    api.call("POST", f"/v1/sessions/{shop}/pause")
    queued = api.submit(shop, "echo 3 > queued; cat installed", publish={"pull_request": True})

    runs = (first, second, published, unpublished)
    paths = [f"/v1/runs/{run}{part}" for run in runs for part in ("", "/output", "/attempts", "/steps", "/events")]
    paths += [f"/v1/runs/{published}/diff", f"/v1/sessions/{shop}/diff", f"/v1/sessions/{shop}/diff/files"]
    paths += [f"/v1/sessions/{files}", f"/v1/sessions/{fork}", "/v1/secrets", "/v1/repositories"]
    return {"files": files, "first": first, "fork": fork, "shop": shop, "queued": queued, "paths": paths}


def remove_local_files(directory: Path, session: str) -> None:
    """Delete a session's directories, so that its files can only come from its snapshot."""
    for parent in ("homes/default", "work"):
        for path in (directory / parent).glob(f"*{session}*"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def save_forge(server: Gitea, directory: Path, name: str = "shop") -> None:
    """Write the repository's branches to a bundle in the data directory."""
    git(server.directory, "clone", "-q", "--bare", remote_url(server, name), f"{name}.git")
    git(server.directory / f"{name}.git", "bundle", "create", "-q", str(directory / f"{name}.bundle"), "--branches")


def clone_bundle(server: Gitea, directory: Path, name: str = "shop") -> Path:
    git(server.directory, "clone", "-q", "--bare", str(directory / f"{name}.bundle"), f"{name}.git")
    return server.directory / f"{name}.git"


def restore_forge(server: Gitea, directory: Path, session: str) -> None:
    """Give a new server the saved branches and the session's open pull request."""
    push_branches(server, clone_bundle(server, directory))
    eventually(lambda: len(server.call("GET", f"{REPOSITORY}/branches")) == 2, within=60, every=0.1)
    server.call("POST", f"{REPOSITORY}/pulls", title="Before the upgrade", base="main", head=f"oah/{session}")
