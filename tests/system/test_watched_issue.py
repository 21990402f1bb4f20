"""On real Gitea, an issue for a release branch goes through a question, a review and a merge, and the console shows it.

`OAH_TEST_PICTURES` names a directory for screenshots of those pages and of the comments.
"""

import json
import os
import sys

import pytest
from click.testing import CliRunner
from playwright.sync_api import expect

from oah.cli.main import oah
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import release_agent
from tests.support.harnesses.console import DESKTOP, check_accessibility, chromium, install_axe
from tests.support.harnesses.gitea_writer import Writer
from tests.support.plugins.warm import warm
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

PICTURES = os.environ.get("OAH_TEST_PICTURES")
CHECK = "printf '%s\\n' ........ '8 passed'"


def wait_for(condition, description):
    return eventually(condition, within=200, every=0.5, description=description)


@pytest.fixture
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture
def fleet(gitea, short_tmp):
    (short_tmp / "agents.d").mkdir()
    argv = json.dumps([sys.executable, "-I", "-S", release_agent.__file__])
    (short_tmp / "agents.d/coder.toml").write_text(f'kind = "acp"\nargv = {argv}\n')
    env = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": gitea.url, "OAH_WATCH__POLL_SECONDS": "2"}
    env["OAH_WORKER__PRESSURE__LOAD"] = "0"
    with Fleet(short_tmp, workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as started:
        started.client.set_secret("GIT", gitea.token)
        yield started


def command(fleet, *words):
    result = CliRunner().invoke(oah, ["--url", fleet.url, *words], env={"OAH_API_KEY": fleet.key})
    assert result.exit_code == 0, result.output
    return result.stdout


def resolve_issue(ann):
    ann.call("POST", "issues", title="Wrong price", body="`legacy.txt` is **wrong**.", ref="release/1.x", labels=[])
    ann.call("POST", "issues/1/labels", labels=["oah"])
    assert ann.read(1, "Cents or euros?").endswith("To answer, start a comment with `/oah`.")
    ann.call("POST", "issues/1/comments", body="Euros, please, @bot. Keep the *first* line.")
    ann.read(1, "oah:question")
    ann.call("POST", "issues/1/comments", body="/oah yes")
    ann.read(1, "Pushed")
    assert "base `release/1.x`" in ann.read(2, "waiting for a review")
    reviewers = wait_for(lambda: ann.call("GET", "pulls/2")["requested_reviewers"], "the review request")
    assert ([each["login"] for each in reviewers], ann.call("GET", "pulls/2")["base"]["ref"]) == (
        ["ann"],
        "release/1.x",
    )

    remarks = [
        {"path": "legacy.txt", "new_position": n, "body": text} for n, text in ((1, "Capital?"), (2, "Round it"))
    ]
    ann.call("POST", "pulls/2/reviews", event="REQUEST_CHANGES", body="Almost there", comments=remarks)
    assert "answer" not in ann.read(2, "I addressed both remarks.")
    own = [each["id"] for each in ann.call("GET", "pulls/2/reviews") if each["user"]["login"] == "bot"]
    replies = [each for review in own for each in ann.call("GET", f"pulls/2/reviews/{review}/comments")]
    assert sorted(each["position"] for each in replies if "Done: answer" in each["body"]) == [1, 2]
    wait_for(lambda: ann.send("POST", "pulls/2/merge", Do="merge").is_success, "the merge")
    for number in (1, 2):
        ann.read(number, "done, because the pull request was merged")


def inspect_console(page, axe, issue_url):
    def check(name):
        expect(page.locator(".loading")).to_have_count(0)
        assert check_accessibility(page, axe, picture=PICTURES and f"{PICTURES}/{name}") == []

    page.goto("#/home")
    entry = page.locator(".card", has_text="From watched repositories").get_by_role("link", name="Wrong price")
    expect(entry).to_contain_text("Issue #1 · Pull request #2")
    check("home")
    entry.click()
    expect(page.get_by_role("link", name="Issue #1", exact=True)).to_have_attribute("href", issue_url)
    expect(page.locator(".request strong")).to_have_text("wrong")
    expect(page.locator(".request > small")).to_contain_text(["ann labelled", "ann commented", "ann reviewed"])
    expect(page.locator(".step", has_text="publish")).to_have_count(2)
    expect(page.locator("article .card .markdown", has_text="passed")).to_have_count(0)
    expect(page.get_by_text("Act on the following").first).to_be_hidden()
    check("conversation")
    page.get_by_text("Full prompt").last.click()
    expect(page.get_by_text("Act on the following").last).to_be_visible()
    step = page.locator(".step", has_text="printf '%s").last
    step.locator("summary").click()
    expect(step.locator(".code").last).to_contain_text("........")
    check("opened")


def photograph_comments(page, gitea, repo):
    page.request.post(f"{gitea.url}/user/login", form={"user_name": "ann", "password": "test-password"})
    for name, path in (("issue", "issues/1"), ("pull-request", "pulls/2")):
        page.goto(f"{gitea.url}/bot/{repo.name}/{path}")
        page.screenshot(path=f"{PICTURES}/{name}.png", full_page=True)


def test_issue_for_a_release_branch_reaches_a_merge(gitea, fleet, tmp_path):
    repo = gitea.create({"README": b"shop\n"})
    repo.git("push", "-q", "origin", "main:release/1.x")
    repo.push_as_person("release/1.x", "legacy.txt", "1\n")
    ann = Writer(gitea, repo)
    options = ("--secret", "GIT", "--check", CHECK, "--watch", "--agent", "coder", "--mentions")
    assert "--create-label" in command(fleet, "repo", "add", "shop", repo.url, *options)
    assert "--create-label" not in command(fleet, "repo", "add", "shop", repo.url, *options, "--create-label")
    resolve_issue(ann)

    repo.git("fetch", "-q")
    assert repo.git("show", "origin/release/1.x:legacy.txt") == "price\n1 euro\nrounded"
    assert command(fleet, "usage", "--by", "repository").splitlines()[1].split()[-4:-1] == ["1", "1", "0"]
    assert [each["error"] for each in fleet.client.watches()] == [None]
    with chromium() as browser:
        expect.set_options(timeout=90_000)
        page = browser.new_page(base_url=f"{fleet.url}/console/", viewport=DESKTOP)
        with page.expect_response("**/v1/workspaces"):
            page.goto(command(fleet, "console", "--no-open").strip())
        inspect_console(page, install_axe(tmp_path), ann.call("GET", "issues/1")["html_url"])
        assert page.page_errors() == []
        if PICTURES:
            photograph_comments(page, gitea, repo)
