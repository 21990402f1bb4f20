"""With real Claude Code and Gitea, a mention leads to one pull request, also after an approval or a correction."""

import json
import tempfile
import threading
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from oah.adapters.mock_model import MockModel, Response
from oah.slack.rules.access import AccessRules
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.gitea_writer import Writer
from tests.support.harnesses.slack_team import Team
from tests.support.mocks.delegation_job import call_tool
from tests.support.mocks.mock_slack import CHANNEL, list_buttons, read_text
from tests.support.plugins.warm import warm
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(1200)

AGENT = "claude-code-direct"
REQUEST, TASK, REVIEW = "Fix the rounding.", "Write the rule.", "Explain the rule."
LEAD = [
    ("Started rule", "delegate", {"name": "rule", "task": TASK}),
    ("The rule exists", "wait", {}),
    ("commit: rule", "apply", {"name": "rule"}),
]


class Model(MockModel):
    def next_planned(self, request):
        seen = json.dumps(request.body["messages"])
        if not request.tools:
            return None
        if REVIEW in seen:
            return Response("It rounds half up.")
        is_lead = REQUEST in seen
        for sign, tool, arguments in LEAD if is_lead else [("1 rule", "shell", "echo half up > rule && wc -l rule")]:
            if sign not in seen:
                return replace(call_tool(tool, arguments, is_codex=False), text=f"Next comes {tool}.")
        return Response("The rounding is fixed." if is_lead else "The rule exists.")


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture(scope="module")
def fleet(gitea):
    env = {"PATH": real_agents.path("claude-code"), "OAH_WORKER__PROFILES": f'["{AGENT}"]'}
    env |= {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": gitea.url}
    env |= {"OAH_WATCH__POLL_SECONDS": "1", "OAH_WORKER__PRESSURE__LOAD": "0"}
    with (
        tempfile.TemporaryDirectory() as directory,
        Fleet(Path(directory, "d"), workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
    ):
        yield fleet


def test_mention_becomes_a_reviewed_pull_request(fleet, gitea):
    with closing(Model()) as model:
        provider = {"ANTHROPIC_API_KEY": "dummy-key", "ANTHROPIC_BASE_URL": model.url}
        defaults = {"agent": AGENT, "permissions": "ask", "delegate_to": [AGENT], "env": provider}
        with closing(Team(fleet.url, fleet.client, **defaults)) as team:
            repository, slack = gitea.create({"README": b"shop\n"}), team.slack
            fleet.client.set_secret("GIT", gitea.token, workspace=team.workspace)
            fleet.client.set_repository("shop", repository.url, secret="GIT", workspace=team.workspace)
            fleet.client.watch_repository("shop", workspace=team.workspace)
            with team.serve(rules=AccessRules(channels={CHANNEL: "shop"})):
                root = slack.mention(REQUEST)
                for number, text, tool in ((1, "An agent that is helping me asks", "shell"), (2, "+half up", "apply")):
                    question = slack.await_posts(root, "q", number, within=200)[-1]
                    assert text in read_text(question)
                    assert read_text(slack.list_posts(root, "before")[-1]).startswith(f"Next comes {tool}.")
                    slack.click(question, "Allow")
                reply = read_text(slack.await_posts(root, "2", within=200)[0])
                [pull_request] = repository.pull_requests()
                assert "The rounding is fixed." in reply
                assert f"<{pull_request['html_url']}|Pull request #1>" in reply

                writer = Writer(gitea, repository)
                writer.call("POST", "pulls/1/reviews", event="REQUEST_CHANGES", body=REVIEW)
                writer.read(1, "It rounds half up.")
                team.await_passes()
                eventually(lambda: not any(map(list_buttons, slack.list_posts(root))), within=60)
            assert len(slack.list_posts(root, "2")) == 1, "the review's run gets no post"
            assert repository.changes(team.list_runs()[0]["session_id"]) == {"rule": "half up"}


class CorrectedModel(MockModel):
    """Deletes the importer, and the exporter instead once it is corrected. `gate` can hold the first turn."""

    def __init__(self):
        super().__init__()
        self.gate = threading.Event()
        self.is_waiting = False

    def next_planned(self, request):
        seen = json.dumps(request.body["messages"])
        if not request.tools:
            return None
        if "OAH is about to publish" in seen:
            return Response("<commit-message>Delete</commit-message><pr-title>Delete</pr-title>")
        if "I meant the exporter" in seen:
            command = "git checkout importer; rm exporter; echo second-$((1 + 1))"
            return Response("Corrected.") if "second-2" in seen else call_tool("shell", command, is_codex=False)
        if "first-2" not in seen:
            return call_tool("shell", "rm importer; echo first-$((1 + 1))", is_codex=False)
        self.is_waiting = True
        self.gate.wait(200)
        return Response("Deleted.")


@pytest.mark.parametrize("moment", ["turn", "check", "queue"])
def test_correction_gives_one_pull_request_without_the_wrong_change(fleet, gitea, moment):
    with closing(CorrectedModel()) as model:
        provider = {"ANTHROPIC_API_KEY": "dummy-key", "ANTHROPIC_BASE_URL": model.url}
        with closing(Team(fleet.url, fleet.client, agent=AGENT, permissions="all", env=provider)) as team:
            repository, slack = gitea.create({"importer": b"in\n", "exporter": b"out\n"}), team.slack
            check = "until test -e importer || test -e .git/go; do sleep 0.2; done"
            fleet.client.set_secret("GIT", gitea.token, workspace=team.workspace)
            fleet.client.set_repository("shop", repository.url, secret="GIT", check=check, workspace=team.workspace)
            if moment != "turn":
                model.gate.set()
            if moment == "queue":
                fleet.client.pause("workspace", team.workspace)
            with team.serve(rules=AccessRules(channels={CHANNEL: "shop"})):
                root = slack.mention("Delete the importer.")
                if moment == "check":
                    slack.await_text(root, "start", "Running the checks", within=200)
                eventually(lambda: model.is_waiting or moment == "queue", within=200)
                slack.await_acknowledgement(slack.mention("No, I meant the exporter.", root))
                session = team.list_runs()[0]["session_id"]
                model.gate.set()
                if moment == "queue":
                    fleet.client.resume("workspace", team.workspace)
                if moment == "check":
                    (fleet.data_dir / "work" / session / ".git/go").touch()
                first, second = map(read_text, slack.await_posts(root, "2", 2, within=200))
            [pull_request] = repository.pull_requests()
            assert ("I haven't published this yet" in first, "Published: exporter\n" in second) == (True, True)
            assert "Requested by `u0member@example.org`" in pull_request["body"]
            repository.git("fetch", "-q")
            changed = repository.git("log", "--format=", "--name-only", f"origin/main..origin/oah/{session}")
            assert changed.split() == ["exporter"]
