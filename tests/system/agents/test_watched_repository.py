"""Claude Code takes an issue on Gitea through a review, red CI and a conflict to a merge, without a webhook.

The token's account also plays the person, so OAH must tell its own comments from that person's.
"""

import pytest

from oah.adapters.mock_model import Response
from tests.support import eventually, real_agents
from tests.support.gitea import gitea_server
from tests.support.mock_llm import mock_model
from tests.support.separate_disks import fleet_with_separate_disks

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-acp"
TEXTS = "<commit-message>Set the price</commit-message><pr-title>Set the price</pr-title>"


@pytest.fixture
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture
def client(gitea, postgres_server):
    env = {
        "PATH": real_agents.path(real_agents.package_of(AGENT)),
        "OAH_WORKER__REPOSITORIES": gitea.url,
        "OAH_WATCH__POLL_SECONDS": "1",
    }
    with fleet_with_separate_disks(postgres_server, env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet.client


def turn(command, reply):
    return Response(tool="Bash", arguments={"command": command}), reply, TEXTS


def test_issue_reaches_a_merged_pull_request(gitea, client, tmp_path):
    def call(method, path, **body):
        return gitea.call(method, f"/repos/bot/{repo.name}/{path}", **body)

    def wait_for(condition, description):
        return eventually(condition, within=200, every=0.5, description=description)

    def comments(number, text):
        return [each["body"] for each in call("GET", f"issues/{number}/comments") if text in each["body"]]

    def merge():
        return gitea.http.post(f"/repos/bot/{repo.name}/pulls/2/merge", json={"Do": "merge"}).is_success

    repo = gitea.create({"price": b"1\n"})
    client.set_repository("shop", repo.url, secret="GIT")
    with mock_model() as model:
        env = real_agents.environment(AGENT, model.url, tmp_path)
        client.watch_repository("shop", session={"agent": AGENT, "permissions": "all", "env": env})
        label = call("POST", "labels", name="oah", color="#000000")["id"]
        call("POST", "issues", title="Fix the price", body=model.plan(*turn("echo 2 > price", "Fixed.")))
        call("POST", "issues/1/labels", labels=[label])
        wait_for(lambda: comments(1, "Fixed."), "the reply on the issue")
        [session] = [each["id"] for each in client.sessions()]

        remark = {"path": "price", "new_position": 1, "body": model.plan(*turn("echo 3 > price", "Reviewed."))}
        call("POST", "pulls/2/reviews", event="COMMENT", body="One remark", comments=[remark])
        wait_for(lambda: comments(2, "Reviewed."), "the reply to the review")

        resolve = "git merge origin/main; echo 5 > price; git commit -qam 'Merge main'"
        plan = model.plan(*turn("echo 4 > price", "Green."), *turn(resolve, "Merged."))
        head = call("GET", f"branches/oah/{session}")["commit"]["id"]
        call("POST", f"statuses/{head}", state="failure", context="tests", description=plan)
        wait_for(lambda: comments(2, "Green."), "the reply to the failed check")

        repo.push_as_person("main", "price", "9\n")
        wait_for(lambda: comments(2, "Merged."), "the reply to the conflict")
    wait_for(merge, "the merge")
    wait_for(lambda: comments(2, "the pull request was merged"), "the final status")
    wait_for(lambda: call("GET", "issues/1")["state"] == "closed", "the issue is closed")
    repo.git("fetch", "-q")
    assert (repo.git("show", "origin/main:price"), client.session(session)["state"]) == ("5", "closed")
    assert [len(comments(2, marker)) for marker in ("oah:status", "oah:reply")] == [1, 3]
    assert [each["error"] for each in client.watches()] == [None]
