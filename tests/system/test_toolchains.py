"""Real package managers work with a closed network in sessions that did not run their setup."""

import os
import signal

import pytest

from oah.core.policy.storage.setup_cache import RESTORED
from tests.support.gitea import gitea_server
from tests.support.package_index import package_index, toolchains
from tests.support.sample_projects import PROJECTS
from tests.support.separate_disks import fleet_with_separate_disks

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture
def index(tool, tmp_path):
    # Go uses no proxy for any loopback address, and a session's network forwards only this one.
    with package_index(tmp_path / "index", "localhost" if tool == "go" else "127.0.0.2") as host:
        yield host


class Team:
    """A fleet in which one of two workers runs at a time."""

    def __init__(self, fleet):
        self.fleet, self.client = fleet, fleet.client
        self.running, self.stopped = "worker-1", "worker-2"
        fleet.kill(self.stopped, signal.SIGTERM, reap=120)

    def change_worker(self):
        self.fleet.kill(self.running, signal.SIGTERM, reap=120)
        self.fleet.restart(self.stopped)
        self.running, self.stopped = self.stopped, self.running

    def open_session(self, name):
        return self.client.create_session("shell", repository=name, allowed_hosts=[])["id"]

    def run(self, session, script):
        """Run a script that must pass with its check. Return its output, and whether the setup ran."""
        run = self.client.wait(self.client.submit(session, script, max_retries=0), timeout=400)
        output = self.client.output(run["id"])
        assert (run["error"], run["warnings"], run["check"]["status"]) == (None, [], "passed"), output
        return output, has_run_setup(self.client, run)


def has_run_setup(client, run):
    return any(each["name"] == "setup" and each["data"].get("output") != RESTORED for each in client.steps(run["id"]))


@pytest.fixture
def team(gitea, postgres_server):
    env = {"OAH_WORKER__PATH": f"{toolchains()}:{os.defpath}", "OAH_WORKER__REPOSITORIES": gitea.url}
    env |= {"OAH_WATCH__POLL_SECONDS": "1", "OAH_WORKER__PRESSURE__LOAD": "0"}
    with fleet_with_separate_disks(postgres_server, env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield Team(fleet)


@pytest.mark.parametrize("tool", PROJECTS)
def test_usual_command_works_after_a_restore_a_move_and_a_fork(tool, team, gitea, index):
    def check(session, old, new):
        """The command must see the files as they are, and then an edit. Return whether the setup ran."""
        script = f"{project.test} && sed -i s/value-{old}/value-{new}/ {project.source} && {project.test}"
        output, has_set_up = team.run(session, script)
        assert f"value-{old}" in output and f"value-{new}" in output, output
        return has_set_up

    project = PROJECTS[tool]
    files = project.list_files(index)
    repo = gitea.create(files)
    team.client.set_repository("shop", repo.url, secret="GIT", setup_hosts=[index])
    first = team.open_session("shop")
    assert check(first, 1, 11)

    repo.push_as_person("main", project.source, files[project.source].decode().replace("value-1", "value-2"))
    team.change_worker()
    second = team.open_session("shop")
    assert not check(second, 2, 222)
    assert not check(second, 222, 2222)
    check(first, 11, 111)  # A move or a fork repeats the setup if the snapshot has left out a cache.
    idle = team.open_session("shop")
    assert team.client.wait(team.client.submit(idle, "true"), timeout=400)["error"] is None
    check(team.client.fork_session(idle)["id"], 2, 33)
    assert not check(idle, 2, 44)
