"""Real agents take a private repository through setup, a failing check and a fix to one pull request."""

import shutil

import pytest

from oah.adapters.mock_model import Response, mock_model
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

AGENTS = ("claude-code-direct", "codex-direct", "claude-code-acp", "codex-acp")
TEAM_FILES = {
    "AGENTS.md": b"Prices are in euros.",
    "skills/rounding/SKILL.md": b"---\nname: rounding\ndescription: Rounds a price.\n---\nRound up.\n",
    "right-price": b"#!/bin/sh\necho 3\n",
}
ENVIRONMENT = """
setup = ['[ -d ~/tools ] || git clone -q {url} ~/tools', 'chmod +x ~/tools/*', 'export PATH="$HOME/tools:$PATH"']
check = "right-price | diff price -"
"""


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture(scope="module")
def fleet(gitea, postgres_server):
    env = {"PATH": real_agents.path(*map(real_agents.package_of, AGENTS)), "OAH_WORKER__REPOSITORIES": gitea.url}
    with fleet_with_separate_disks(postgres_server, env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet


@pytest.mark.parametrize("agent", AGENTS)
def test_agent_fixes_the_check_and_updates_the_pull_request_after_losing_its_worker(fleet, gitea, agent, tmp_path):
    def shell(command):
        tool, argument = ("exec_command", "cmd") if "codex" in agent else ("Bash", "command")
        return Response(tool=tool, arguments={argument: command})

    def texts(subject):
        return f"<commit-message>{subject}</commit-message>\n<pr-title>PR: {subject}</pr-title>"

    def turn(prompt, *responses):
        receipt = client.submit(session, f"{prompt}\n{model.plan(*responses)}", publish={"pull_request": True})
        run = client.wait(receipt["id"], timeout=400)
        assert (run["error"], run["check"]["status"]) == (None, "passed")
        return run

    client, team = fleet.client, gitea.create(TEAM_FILES)
    repo = gitea.create({"price": b"1\n", "oah-env.toml": ENVIRONMENT.format(url=team.url).encode()})
    client.set_repository("team", team.url, secret="GIT", team_skills=True)
    client.set_repository("shop", repo.url, secret="GIT", reads=["team"])
    with mock_model() as model:
        env = real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, repository="shop", permissions="all", env=env)["id"]
        first = turn(
            "Fix the price",
            shell("echo 2 > price"),
            "Changed.",
            shell("right-price > price"),
            "Fixed.",
            texts("Set the price to 3"),
        )
        assert (first["check"]["fix_turns"], client.output(first["id"])) == (1, "Changed.\n\nFixed.")

        worker = fleet.worker_of(client.attempts(first["id"])[0]["worker_id"])
        fleet.kill(worker)
        shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name(f"lost-{agent}"))
        fleet.restart(worker)
        second = turn("Add a note", shell("right-price > note"), "Added.", texts("Note the price"))
        last_request = str([request for request in model.requests if request.tools][-1].body)
        told = ("1c1", "OAH updates the origin/* branches", "Prices are in euros", "- rounding: ")
        assert [each for each in told if each not in last_request] == []
    assert (client.attempts(second["id"])[-1]["agent"], second["file_warnings"]) == ("resumed", [])
    assert [(each["title"], each["html_url"]) for each in repo.pull_requests()] == [
        ("PR: Note the price", second["publication"]["pull_request_url"])
    ]
    assert (repo.commits(session), repo.changes(session)) == (
        ["Note the price", "Set the price to 3"],
        {"note": "3", "price": "3"},
    )


def test_turn_that_leaves_a_server_writing_its_log_opens_its_pull_request(fleet, gitea, tmp_path):
    client, repo = fleet.client, gitea.create({"price": b"1\n"})
    client.set_repository("logging", repo.url, secret="GIT", check="grep -x 2 price")
    server = "setsid sh -c 'while :; do date +%N >> dev.log; sleep 0.01; done' >/dev/null 2>&1 &"
    work = Response(tool="Bash", arguments={"command": f"echo 2 > price; echo started > dev.log; {server}"})
    texts = "<commit-message>Set the price</commit-message><pr-title>Set the price</pr-title>"
    with mock_model() as model:
        env = real_agents.environment("claude-code-direct", model.url, tmp_path)
        session = client.create_session("claude-code-direct", repository="logging", permissions="all", env=env)["id"]
        receipt = client.submit(session, f"Work\n{model.plan(work, 'Changed.', texts)}", publish={"pull_request": True})
        run = client.wait(receipt["id"], timeout=400)
        client.close_session(session)
    assert (run["error"], run["check"]["status"]) == (None, "passed")
    assert any(each.startswith("not published: `dev.log`") for each in run["warnings"]), "the server kept writing"
    assert ([each["title"] for each in repo.pull_requests()], repo.changes(session)["price"]) == (
        ["Set the price"],
        "2",
    )
