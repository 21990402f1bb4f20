"""With real Claude Code and Gitea, a mention leads through a child's approval to a pull request and its review."""

import json
from contextlib import closing

import pytest

from oah.adapters.mock_model import MockModel, Response
from oah.core.policy.slack.access import AccessRules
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
                return call_tool(tool, arguments, is_codex=False)
        return Response("The rounding is fixed." if is_lead else "The rule exists.")


def test_mention_becomes_a_reviewed_pull_request(short_tmp):
    with gitea_server() as gitea, closing(Model()) as model:
        env = {"PATH": real_agents.path("claude-code"), "OAH_WORKER__PROFILES": f'["{AGENT}"]'}
        env |= {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": gitea.url}
        env |= {"OAH_WATCH__POLL_SECONDS": "1", "OAH_WORKER__PRESSURE__LOAD": "0"}
        provider = {"ANTHROPIC_API_KEY": "dummy-key", "ANTHROPIC_BASE_URL": model.url}
        defaults = {"agent": AGENT, "permissions": "ask", "delegate_to": [AGENT], "env": provider}
        with (
            Fleet(short_tmp, workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet,
            closing(Team(fleet.url, fleet.client, **defaults)) as team,
        ):
            repository, slack = gitea.create({"README": b"shop\n"}), team.slack
            fleet.client.set_secret("GIT", gitea.token, workspace=team.workspace)
            fleet.client.set_repository("shop", repository.url, secret="GIT", workspace=team.workspace)
            fleet.client.watch_repository("shop", workspace=team.workspace)
            with team.serve(rules=AccessRules(channels={CHANNEL: "shop"})):
                root = slack.mention(REQUEST)
                for number, text in ((1, "A child agent asks this"), (2, "+half up")):
                    question = slack.await_posts(root, "q", number, within=200)[-1]
                    assert text in read_text(question)
                    slack.click(question, "Allow")
                reply = read_text(slack.await_posts(root, "2", within=200)[0])
                [pull_request] = repository.pull_requests()
                assert reply.startswith("The rounding is fixed.")
                assert f"<{pull_request['html_url']}|Pull request>" in reply

                writer = Writer(gitea, repository)
                writer.call("POST", "pulls/1/reviews", event="REQUEST_CHANGES", body=REVIEW)
                writer.read(1, "It rounds half up.")
                team.await_passes()
                eventually(lambda: not any(map(list_buttons, slack.list_posts(root))), within=60)
            assert len(slack.list_posts(root, "2")) == 1, "the review's run gets no post"
            assert repository.changes(team.list_runs()[0]["session_id"]) == {"rule": "half up"}
