"""Which server a command uses in a project that has sessions of its own, after `oah login`."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

OWN = "using this project's own sessions"


@pytest.fixture
def team():
    with short_directory() as directory:
        options = {"api_with_workers": True, "redis_url": "memory://", "env": {"OAH_WORKER__ISOLATION": "off"}}
        with Fleet(directory / "d", **options, lease_seconds=30, starter=warm()) as found:
            yield found


@pytest.fixture
def laptop():
    with open_laptop() as found:
        git(found.repository, "commit", "-q", "--allow-empty", "-m", "Start")
        yield found
        found.oah("down")


def log_in(laptop, team):
    login = [Path(sys.executable).with_name("oah"), "login", team.url]
    subprocess.run(login, input=team.key, cwd=laptop.repository, env=laptop.env, text=True, check=True)


def list_sessions(laptop, *options):
    return [each["id"] for each in json.loads(laptop.oah(*options, "session", "list", "--json"))["items"]]


@pytest.mark.release
def test_login_does_not_hide_the_projects_sessions(laptop, team):
    local = json.loads(laptop.exec("--agent", "shell", "--worktree", ".", "--json", "echo one > new").stdout)
    log_in(laptop, team)
    sent = laptop.exec("--agent", "shell", "--no-cwd", "--json", "true")
    remote = json.loads(sent.stdout)
    assert f"using the server {team.url}" in sent.stderr

    laptop.oah("console", "--no-open")  # It keeps its target, and starts no private server.
    assert laptop.processes() == []
    assert OWN in laptop.exec("--session", local["session_id"][-8:], "echo two >> new").stderr
    assert list_sessions(laptop) == [local["session_id"]]
    assert list_sessions(laptop, "--url", team.url) == [remote["session_id"]]
    assert [each["id"] for each in json.loads(laptop.oah("run", "list", "--json"))["items"]] == [remote["id"]]
    for run in (local, remote):
        assert json.loads(laptop.oah("run", "show", run["id"], "--json"))["id"] == run["id"]
    assert "+two" in laptop.oah("session", "diff")
    assert "echo two" in laptop.oah("session", "show", "--conversation")
    assert OWN in laptop.run("session", "apply").stderr
    laptop.oah("session", "discard")
    assert OWN in laptop.exec("--agent", "shell", "grep -q two new").stderr


def test_secret_reaches_only_the_server_that_its_command_names(laptop, team):
    """Each hint names the server that failed."""
    laptop.exec("--agent", "shell", "true")
    log_in(laptop, team)

    def run(command, value=""):
        argv = [Path(sys.executable).with_name("oah"), *shlex.split(command)[1:]]
        return subprocess.run(argv, input=value, cwd=laptop.repository, env=laptop.env, text=True, capture_output=True)

    use = "oah exec --agent shell --secret CRM 'test $CRM = personal-value'"
    team.client.set_secret("CRM", "value-of-the-team")
    before = team.client.secrets()
    assert run("oah secret set CRM", "personal-value").returncode == 4

    hinted = re.search("`(oah .*?secret set CRM)`", run(use).stderr)[1]
    assert run(hinted, "personal-value").returncode == 0
    assert run(use).returncode == 0
    assert team.client.secrets() == before

    hinted = re.search(
        "`(oah .*?secret set OTHER)`", run("oah exec --no-cwd --agent shell --secret OTHER true").stderr
    )[1]
    assert run(hinted, "another-value").returncode == 0
    assert [each["name"] for each in team.client.secrets()] == ["CRM", "OTHER"]


@pytest.mark.release
def test_down_suggests_commands_that_find_the_projects_unfinished_runs(laptop, team):
    laptop.exec("--agent", "shell", "--detach", "sleep 500")
    log_in(laptop, team)
    advice = laptop.run("down").stderr
    assert "oah --local run list" in advice and team.url not in advice
