"""Real package managers work with a closed network in sessions that did not run their setup."""

import os
import re
import signal
from dataclasses import replace

import pytest
from click.testing import CliRunner

from oah.adapters.mock_model import Response, mock_model
from oah.cli.main import oah
from oah.core.policy.storage.setup_cache import RESTORED
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.package_index import package_index, toolchains
from tests.support.samples.sample_projects import PROJECTS
from tests.support.servers.gitea import gitea_server
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-direct"
TEXTS = "<commit-message>Change the value</commit-message><pr-title>Change the value</pr-title>"
KEYS_GUIDE = "docs/how-to/protect-keys.md"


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

    def command(self, *words, exit_code=0, **options):
        env = {"OAH_API_URL": self.fleet.url, "OAH_API_KEY": self.fleet.key}
        result = CliRunner().invoke(oah, words, env=env, **options)
        assert result.exit_code == exit_code, result.output
        return result.output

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
    path = os.pathsep.join((str(toolchains()), real_agents.path(real_agents.package_of(AGENT))))
    env = {"OAH_WORKER__PATH": path, "OAH_WORKER__REPOSITORIES": gitea.url}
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


ADDITIONS = {
    "uv": "uv add second && echo 'import second' >> src/shop/__init__.py",
    "pnpm": """pnpm --filter shop add second && echo "require('second')" >> packages/shop/index.js""",
}
EDITS = {
    "uv": """sed -i 's/"first"/"first", "second"/' pyproject.toml && echo 'import second' >> src/shop/__init__.py""",
    "pnpm": (
        """sed -i 's/"first"/"second": "1.0.0", "first"/' packages/shop/package.json"""
        """ && echo "require('second')" >> packages/shop/index.js"""
    ),
}
UPDATING_SETUPS = {"uv": "uv sync", "pnpm": "pnpm install --no-frozen-lockfile"}


@pytest.mark.parametrize("reaches_index", [True, False], ids=["index", "closed"])
@pytest.mark.parametrize("tool", ADDITIONS)
def test_three_issues_in_a_row_give_pull_requests_that_install(tool, reaches_index, team, gitea, index, tmp_path):
    """Claude Code follows a script. The second issue adds a dependency, in one of the guide's two ways."""

    def resolve(script):
        """Take an issue to its merge. Return whether its session ran the setup."""
        steps = (Response(tool="Bash", arguments={"command": f"{script} && mktemp passed-XXXXXX"}), "Done.", TEXTS)
        known = {each["id"] for each in client.runs()}
        issue = gitea.call("POST", f"{path}/issues", title="Change the value", body=model.plan(*steps))["number"]
        gitea.call("POST", f"{path}/issues/{issue}/labels", labels=["oah"])
        [started] = wait_for(lambda: [each for each in client.runs() if each["id"] not in known])
        run = client.wait(started["id"], timeout=400)
        assert (run["error"], run["warnings"]) == (None, [])
        assert (run["check"]["status"], run["check"]["fix_turns"]) == ("passed", 0)
        assert any(name.startswith("passed-") for name in repo.changes(run["session_id"])), "the first attempt failed"

        copy = tmp_path / f"pull-{issue}"
        repo.git("worktree", "add", "-q", "--detach", str(copy), f"origin/oah/{run['session_id']}")
        project.run(f"{PROJECTS[tool].setup}; {project.test}; git diff --exit-code", copy, index)
        wait_for(lambda: gitea.http.post(f"{path}/pulls/{issue + 1}/merge", json={"Do": "merge"}).is_success)
        return has_run_setup(client, run)

    def edit(old, new):
        return f"sed -i s/value-{old}/value-{new}/ {project.source} && {project.test} | grep value-{new}"

    project = PROJECTS[tool] if reaches_index else replace(PROJECTS[tool], setup=UPDATING_SETUPS[tool])
    repo = gitea.create(project.list_files(index))
    client, path = team.client, f"/repos/bot/{repo.name}"
    with mock_model() as model:
        team.command("secret", "set", "ANTHROPIC_API_KEY", "--origin", model.url, input="sk-dummy-key-for-tests")
        agent = ("--agent", AGENT, "--secret", "ANTHROPIC_API_KEY", "--env", f"ANTHROPIC_BASE_URL={model.url}")
        team.command("workspace", "defaults", *agent, "--permissions", "all", "--allow-host", "none")
        team.command(
            "repo", "add", "shop", repo.url, "--secret=GIT", "--setup-host", index, "--watch", "--create-label"
        )
        if reaches_index:
            team.command("workspace", "defaults", "--allow-host", index)
        assert "warning" not in team.command("repo", "try", "shop", str(repo.clone / "oah-env.toml"))

        assert not resolve(edit(1, 22))
        team.change_worker()
        resolve(f"{project.test} && {(ADDITIONS if reaches_index else EDITS)[tool]}")
        team.change_worker()
        resolve(edit(22, 333))


def wait_for(condition):
    return eventually(condition, within=200, every=0.5)


@pytest.mark.parametrize("tool", ["uv"])
def test_trial_names_the_host_that_a_restored_session_needs(tool, team, gitea, index):
    project = PROJECTS[tool]
    keys = '[tool.uv]\ncache-keys = [{file = "**/*.py"}]\n'
    project = replace(project, files=project.files | {"pyproject.toml": project.files["pyproject.toml"] + keys})
    repo = gitea.create(project.list_files(index))
    team.command("workspace", "defaults", "--allow-host", "none")
    team.client.set_repository("shop", repo.url, secret="GIT", setup_hosts=[index])
    output = team.command("repo", "try", "shop", str(repo.clone / "oah-env.toml"), exit_code=1)
    assert f"refused a connection to {index}" in output


@pytest.mark.parametrize("tool", ["uv"])
def test_guides_recipe_installs_uvs_lock_file_through_the_proxy(tool, team, gitea, index):
    [recipe] = re.findall(r'```toml\n(setup = """\nuv .*?)```', (ROOT / KEYS_GUIDE).read_text(), re.DOTALL)
    file = f'check = "uv run pytest"\nsetup_inputs = ["pyproject.toml", "uv.lock"]\n{recipe}'
    repo = gitea.create(PROJECTS[tool].list_files(index) | {"oah-env.toml": file.encode()})
    team.client.set_secret("PACKAGE_TOKEN", "dummy-package-token", origin=f"http://{index}")
    team.client.set_repository("shop", repo.url, secret="GIT", env={"PACKAGE_TOKEN": {"secret": "PACKAGE_TOKEN"}})
    for is_first in (True, False):
        script = "uv run pytest && git diff --exit-code && echo > new"
        assert team.run(team.open_session("shop"), script)[1] == is_first
        team.change_worker()
