"""A real worker runs agents with exactly the Linux capabilities that each deployment grants."""

import subprocess
import sys

import pytest

from oah.cli.supervisor.process import spawn_child
from tests.support import eventually
from tests.support.checks.manifests import TREES, build, containers, load, render
from tests.support.harnesses.moving_session import shell
from tests.support.source import ROOT


def worker_capabilities(deployment):
    if deployment == "compose":
        (compose,) = load((ROOT / "deploy/docker/compose.yml").read_text())
        return compose["services"]["worker"]["cap_add"]
    documents = render({"secret": {"existing": "oah"}}) if deployment == "helm" else build(TREES / "base")
    (worker,) = [container for _, _, container in containers(documents) if container["name"] == "worker"]
    return worker["securityContext"]["capabilities"]["add"]


def restricted_starter(capabilities):
    def start(words, *, lifeline, env, cwd):
        if words[0] != "worker":
            return spawn_child(words, lifeline=lifeline, env=env, cwd=cwd)
        bounding_set = ",".join(["-all", *(f"+{name.lower()}" for name in capabilities)])
        setpriv = ["setpriv", "--no-new-privs", "--inh-caps=-all", f"--bounding-set={bounding_set}"]
        return subprocess.Popen(
            [*setpriv, sys.executable, "-m", "oah.cli.child", str(lifeline), *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=env,
            cwd=cwd,
            start_new_session=True,
            pass_fds=(lifeline,),
        )

    return start


@pytest.mark.parametrize("deployment", ["helm", "kustomize", "compose"])
def test_worker_runs_an_agent_and_removes_its_home(deployment, short_tmp, start_fleet):
    short_tmp.chmod(0o711)
    env = {
        "OAH_WORKER__AGENT_UID": "10002",
        "OAH_WORKER__AGENT_GID": "10002",
        "OAH_RETENTION__EVERY_SECONDS": "1",
        "OAH_RETENTION__HOMES_DAYS": "0.00001",
    }
    fleet = start_fleet(
        workers=1, env=env, lease_seconds=30, starter=restricted_starter(worker_capabilities(deployment))
    )
    session = fleet.client.create_session("shell")["id"]

    run = fleet.client.submit(session, "mkdir ~/cache && touch ~/cache/marker && chmod 500 ~/cache && id -u")["id"]

    assert fleet.client.wait(run, timeout=60)["status"] == "completed"
    assert fleet.client.output(run).strip() == "10002"
    (marker,) = fleet.data_dir.glob(f"homes/*/{session}/cache/marker")
    fleet.client.close_session(session)
    eventually(lambda: not marker.exists(), within=30, description="the closed session's home is removed")


def test_worker_restores_a_worktree_for_the_agents_user(short_tmp, start_fleet):
    short_tmp.chmod(0o711)
    shell(short_tmp, "git init -q repo; git -C repo commit -q --allow-empty -m base; chown -R 10002:10002 repo")
    env = {f"OAH_WORKER__AGENT_{name}": "10002" for name in ("UID", "GID")}
    env |= {"OAH_WORKER__REPOSITORIES": f'["{short_tmp}/repo"]', "OAH_HOMES_MODE": "archived"}
    client = start_fleet(
        workers=1, env=env, lease_seconds=30, starter=restricted_starter(worker_capabilities("compose"))
    ).client

    def turn(session):
        script = "mkdir -p src && mktemp >> src/file && git add . && git commit -qm turn && git log --format=%s"
        run = client.wait(client.submit(session, script)["id"], timeout=60)
        assert (run["status"], run["file_warnings"]) == ("completed", []), run
        return client.output(run["id"]).split()

    source = client.create_session("shell", worktree={"repo": f"{short_tmp}/repo"})["id"]
    turn(source)
    assert turn(client.fork_session(source)["id"]) == ["turn", "turn", "base"]
