"""Claude Code takes an issue on Gitea to a merge, steered only by comments and without a webhook.

The token's account also plays the person, so OAH must tell its own comments from that person's.
"""

import base64
import json
import shutil

import httpx
import pytest

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.project_factory import HttpProjects
from oah.adapters.mock_model import Response, mock_model
from oah.core.model.forges.forge import Attachment, ItemKind, ItemRef
from oah.core.parsing.forge_text import defuse, visible_text
from oah.core.parsing.git_url import parse_git_url
from oah.features.watches.rules.prompts import name_attachment
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.samples.markdown_samples import Page, Sample
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-direct"
CODE = "let v: Vec<u8> = vec![1, 2, 3];"
PNG = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
)
OPTIONS = [{"label": each, "description": each} for each in ("EUR", "USD")]
QUESTION = {"question": "Which currency?", "header": "Currency", "multiSelect": False, "options": OPTIONS}
TEXTS = "<commit-message>Set the price</commit-message><pr-title>Set the price</pr-title>"


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture
def fleet(gitea, postgres_server):
    env = {
        "PATH": real_agents.path(real_agents.package_of(AGENT)),
        "OAH_WORKER__REPOSITORIES": gitea.url,
        "OAH_WATCH__POLL_SECONDS": "1",
    }
    with fleet_with_separate_disks(postgres_server, env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet


def turn(command, reply):
    return Response(tool="Bash", arguments={"command": command}), reply, TEXTS


def test_filters_agree_with_giteas_rendering(gitea):
    def render(text):
        return Page(gitea.http.post("/markdown", json={"Text": text, "Mode": "comment"}).raise_for_status().text)

    for seed in range(25):
        issue, reply = Sample(seed), Sample(seed, hidden=False)
        page = render(issue.text)
        assert "SECRET" not in page.prose, seed
        assert render(visible_text(issue.text)).code == page.code == issue.code, seed
        page = render(defuse(reply.text))
        assert page.code == reply.code and "img" not in page.tags and "@all" not in page.prose, seed
    repo = gitea.create({"price": b"1\n"})
    tags = ("<style>", "<script a=b>", "</style>", "<html>", "<head>", "<?php ?>", "<title>", "<object>", "<iframe>")
    texts = [form.format(tag) for tag in tags for form in ("a {} ONE\n\nTWO", "{}\nONE <!-- SECRET -->\n\nTWO")]
    gitea.call("POST", f"/repos/bot/{repo.name}/issues", title="Tags", body=texts[0])
    projects = HttpProjects(ForgeClient(), sign=None)
    item = projects.connect(parse_git_url(repo.url), gitea.token, None).read_item(ItemRef(ItemKind.ISSUE, 1))
    for text in (*texts, 'a <style b="<!--"> SECRET -->'):
        shown, received = render(text).prose, visible_text(text, item.literal_tags)
        assert all((each in shown) == (each in received) for each in ("ONE", "TWO", "SECRET")), text


class Scene:
    """A person's actions on the repository, whose issue is number 1 and whose pull request is number 2."""

    def __init__(self, gitea, fleet, model):
        self.gitea, self.fleet, self.client, self.model = gitea, fleet, fleet.client, model
        self.repo = gitea.create({"price": b"1\n"})
        self.path = f"/repos/bot/{self.repo.name}"

    def call(self, method, path, **body):
        return self.gitea.call(method, f"{self.path}/{path}", **body)

    def say(self, number, text):
        self.call("POST", f"issues/{number}/comments", body=text)

    def attach(self, name, content):
        found = self.gitea.http.post(f"{self.path}/issues/1/assets", files={"attachment": (name, content)}).json()
        return Attachment(found["browser_download_url"], name)

    def comments(self, number, text):
        return [each["body"] for each in self.call("GET", f"issues/{number}/comments") if text in each["body"]]

    def read(self, number, text):
        return self.wait_for(lambda: self.comments(number, text), f"a comment with {text!r}")[0]

    def wait_for(self, condition, description):
        try:
            return eventually(condition, within=200, every=0.5, description=description)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.describe()}") from None

    def describe(self):
        """Return what both sides know, because a timeout alone does not show which of them is waiting."""
        runs = [(each["status"], each["error"], each["wait_reason"]) for each in self.client.runs()]
        pulls = [(each["state"], each["merged"], each["mergeable"]) for each in self.repo.pull_requests()]
        comments = [each["body"] for each in self.call("GET", "issues/comments")]
        return "\n".join(map(repr, (*comments, *runs, pulls, [each["error"] for each in self.client.watches()])))

    def wait_until_mergeable(self):
        self.wait_for(lambda: self.call("GET", "pulls/2")["mergeable"], "the end of Gitea's comparison")

    def merge(self):
        """Gitea refuses while it compares the branches, and also after a merge whose response was an error."""

        def is_merged():
            self.gitea.http.post(f"{self.path}/pulls/2/merge", json={"Do": "merge"})
            return self.call("GET", "pulls/2")["merged"]

        self.wait_for(is_merged, "the merge")

    def model_saw(self, text):
        return any(text in json.dumps(each.body) for each in list(self.model.requests))

    def retry_a_failed_setup_and_answer_a_question(self):
        self.call("POST", "issues", title="Fix the price", ref="refs/heads/main")
        image = self.attach("screen.png", PNG)
        self.attach("run.log", b"the attached traceback")
        plan = self.model.plan(
            Response(tool="Read", arguments={"file_path": name_attachment(image, PNG)}),
            Response(tool="AskUserQuestion", arguments={"questions": [QUESTION]}),
            *turn("grep -q Vec .git/oah-thread.md && cat .git/oah-files/*.log && echo 2 > price", "Fixed."),
        )
        self.call("PATCH", "issues/1", body=f"![screen]({image.url})\n\n```rust\n{CODE}\n```\n\n{plan}")
        self.call("POST", "issues/1/labels", labels=[self.call("POST", "labels", name="oah", color="#000000")["id"]])
        assert "setup_failed" in self.read(1, "oah:reply")
        self.client.set_repository("shop", self.repo.url, secret="GIT")
        self.say(1, "/oah retry")
        assert "Which currency?" in self.read(1, "oah:question")
        self.say(1, "/oah answer Swiss francs")
        assert "Pushed" in self.read(1, "Fixed.") and "base `main`" in self.read(1, "oah:status")
        expected = ("Fix the price", CODE, '"media_type": "image/png"', "the attached traceback", "Swiss francs")
        assert [each for each in expected if not self.model_saw(each)] == []

    def stop_a_run(self):
        self.model.hold("delete everything")
        self.say(2, "/oah delete everything")
        self.wait_for(lambda: self.model_saw("delete everything"), "the model's request")
        self.say(2, "/oah stop")
        self.read(2, "stopped until the next request")
        self.model.let_go()

    def ask_for_a_review(self):
        reply = 'One remark.\n<line-comment path="price" line="1">Too low</line-comment>'
        self.say(2, f"/oah review {self.model.plan(*turn('git diff origin/main...HEAD | tee out.txt', reply))}")
        [review] = self.wait_for(
            lambda: [each for each in self.call("GET", "pulls/2/reviews") if each["body"]], "the review"
        )
        assert "One remark." in review["body"] and "never published" in review["body"] and self.model_saw("-1\\n+2")
        assert (review["state"], review["comments_count"]) == ("COMMENT", 1)

    def fix_a_remark_a_check_and_a_conflict(self, session):
        remark = {"path": "price", "new_position": 1, "body": self.model.plan(*turn("echo 3 > price", "Reviewed."))}
        self.call("POST", "pulls/2/reviews", event="COMMENT", body="Please fix", comments=[remark])
        self.read(2, "Reviewed.")

        resolve = "git merge origin/main; echo 5 > price; git commit -qam 'Merge main'"
        plan = self.model.plan(*turn("echo 4 > price", "Green."), *turn(resolve, "Merged."))
        head = self.call("GET", f"branches/oah/{session}")["commit"]["id"]
        self.call("POST", f"statuses/{head}", state="failure", context="tests", description=plan)
        self.read(2, "Green.")

        self.wait_until_mergeable()  # A comparison that is still running could overwrite the next one's result.
        self.repo.push_as_person("main", "price", "9\n")
        self.read(2, "Merged.")


class SceneWithKills(Scene):
    """Kills the leader as soon as a comment has had its first effect."""

    def say(self, number, text):
        def list_runs():
            return [(each["id"], each["status"], each["cancel_requested_at"]) for each in self.client.runs()]

        before = list_runs()
        super().say(number, text)
        eventually(lambda: list_runs() != before, within=200, every=0.01)
        self.fleet.kill("controller")
        self.fleet.restart("controller")


@pytest.mark.parametrize("kind", [Scene, pytest.param(SceneWithKills, marks=pytest.mark.release)])
def test_issue_reaches_a_merged_pull_request(gitea, fleet, tmp_path, kind):
    client = fleet.client
    with mock_model() as model:
        scene = kind(gitea, fleet, model)
        client.set_repository("shop", scene.repo.url, secret="GIT", setup="false")
        env = real_agents.environment(AGENT, model.url, tmp_path)
        client.watch_repository("shop", session={"agent": AGENT, "permissions": "all", "env": env})
        scene.retry_a_failed_setup_and_answer_a_question()
        [session] = [each["id"] for each in client.sessions()]
        scene.stop_a_run()
        scene.ask_for_a_review()
        scene.fix_a_remark_a_check_and_a_conflict(session)
    scene.merge()
    for number in (1, 2):
        scene.read(number, "done, because the pull request was merged")
    scene.wait_for(lambda: scene.call("GET", "issues/1")["state"] == "closed", "the issue is closed")
    scene.repo.git("fetch", "-q")
    assert scene.repo.git("ls-tree", "--name-only", "origin/main") == "price"
    assert (scene.repo.git("show", "origin/main:price"), client.session(session)["state"]) == ("5", "closed")
    assert [len(scene.comments(2, marker)) for marker in ("oah:status", "oah:reply")] == [1, 4]
    assert len(scene.comments(1, "oah:question")) == len(scene.comments(2, "OAH is cancelling")) == 1
    assert [each["error"] for each in client.watches()] == [None]
    assert len(client.runs()) == 7


def add_reader(gitea, path, login):
    """Return the headers of a new user who can read the repository."""
    form = {
        "user_name": login,
        "email": f"{login}@example.test",
        "password": "test-password",
        "retype": "test-password",
    }
    httpx.post(f"{gitea.url}/user/sign_up", data=form, trust_env=False, timeout=120)
    gitea.http.put(f"{path}/collaborators/{login}", json={"permission": "read"}).raise_for_status()
    token = {"name": "test", "scopes": ["all"]}
    created = gitea.http.post(f"/users/{login}/tokens", json=token, auth=(login, "test-password")).raise_for_status()
    return {"Authorization": f"token {created.json()['sha1']}"}


@pytest.mark.parametrize("has_faults", [False, pytest.param(True, marks=pytest.mark.release)])
def test_outsiders_workflow_reaches_no_branch_until_a_writer_releases_it(gitea, fleet, tmp_path, has_faults):
    def post_as_outsider(path, **body):
        gitea.http.post(f"{scene.path}/{path}", json=body, headers=outsider).raise_for_status()

    def read_held_commit(count):
        shown = scene.wait_for(lambda: scene.comments(1, "oah:hold")[count - 1 :], "the held work")[0]
        assert "+on: push" in shown and [each["name"] for each in scene.call("GET", "branches")] == ["main"]
        return shown.partition("`/oah push ")[2][:40]

    client = fleet.client
    with mock_model() as model:
        scene = Scene(gitea, fleet, model)
        outsider = add_reader(gitea, scene.path, f"eve-{scene.repo.name}")
        client.set_repository("shop", scene.repo.url, secret="GIT")
        env = real_agents.environment(AGENT, model.url, tmp_path)
        client.watch_repository("shop", session={"agent": AGENT, "permissions": "all", "env": env})
        edit = "mkdir -p .gitea/workflows; echo 'on: push' > .gitea/workflows/x.yml"
        post_as_outsider("issues", title="Add CI", body=model.plan(*turn(edit, "Added.")))
        scene.call("POST", "issues/1/labels", labels=[scene.call("POST", "labels", name="oah", color="#000000")["id"]])
        commit = read_held_commit(1)
        post_as_outsider("issues/1/comments", body=f"/oah push {commit}")
        if has_faults:
            worker = fleet.worker_of(client.attempts(client.runs()[0]["id"])[0]["worker_id"])
            for name in (worker, "controller"):
                fleet.kill(name)
            shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name("lost"))
            for name in (worker, "controller"):
                fleet.restart(name)
            scene.say(1, f"/oah {model.plan(*turn('echo 2 > price', 'Priced.'))}")
            scene.say(1, f"/oah push {read_held_commit(2)[:12]}")
            scene.read(1, "not the full ID")
            commit = read_held_commit(2)
        scene.say(1, f"/oah push {commit}")
        assert "**Sensitive files:** `.gitea/workflows/x.yml`" in scene.read(1, f"Pushed {commit[:12]}")
    [pull], [session] = scene.repo.pull_requests(), client.sessions()
    assert (pull["head"]["sha"], pull["title"], session["project_config"]) == (
        commit,
        "Set the price",
        "trusted_branch",
    )
    assert "**Sensitive files:** `.gitea/workflows/x.yml`" in pull["body"] and "Closes #1" in pull["body"]
    assert len(client.runs()) == 2 + has_faults
