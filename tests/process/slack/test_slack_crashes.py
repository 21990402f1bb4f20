"""Kill the bridge and the API at random steps. Each acknowledged mention must get one run and one reply, in order.

Some threads have a repository, which must never get the change that their second mention takes back.
"""

import os
import random
import subprocess
import sys
import threading
from collections import Counter

import pytest

from tests.support.mocks.git_server import Server
from tests.support.mocks.mock_forge import TOKEN, MockForge, serve
from tests.support.mocks.mock_slack import CHANNEL, read_tag, read_text
from tests.support.samples.git_repos import git
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.expensive, pytest.mark.timeout(900)]

THREADS, MENTIONS = 20, 2
KILLS = {"bridge": 5, "api": 2}
GIT_CHANNEL, GIT_THREADS = "C0GIT", 3
# The pause lets the next mention arrive as a correction, and gives both a status post.
PLAIN = ("sleep 2; echo reply-0", "echo reply-1")
# The shell exits before it reaches the quoted thread.
CORRECTED = (
    "touch wrong; until test -e .git/go; do sleep 0.2; done; echo reply-0",
    "mv wrong right; echo reply-1; exit",
)


class Saboteur:
    """Runs `oah slack run`, and kills a process at some of its calls to Slack, before or after their effect."""

    def __init__(self, team, fleet, seed, log):
        self.team, self.fleet, self.log = team, fleet, log
        self.random = random.Random(seed)
        self.victims = self.random.sample([*Counter(KILLS).elements()], sum(KILLS.values()))
        self.steps = self.random.randrange(2, 12)
        self.is_api_down = False
        self.lock = threading.Lock()
        self.process = None
        team.slack.on_step = self.strike

    def strike(self, method):
        with self.lock:
            # The step after a post is the one at which only its mark prevents a second one.
            self.steps -= method in ("chat.postMessage", "chat.update") or self.random.random() < 0.1
            if self.steps > 0 or not self.victims or self.is_api_down or self.process.poll() is not None:
                return
            self.steps = self.random.randrange(2, 12)
            if self.victims.pop() == "api":
                self.fleet.kill("api")
                self.is_api_down = True
            else:
                self.process.kill()
                self.process.wait()

    def revive(self):
        with self.lock:
            if self.is_api_down:
                self.fleet.restart("api")
                self.fleet.wait_ready(within=120)
                self.is_api_down = False
            if self.process is None or self.process.poll() is not None:
                env = {"PATH": os.environ["PATH"], "OAH_API_URL": self.team.url, "OAH_API_KEY": self.team.key["secret"]}
                command = [sys.executable, "-c", "from oah.cli.main import main; main()", "slack", "run"]
                self.process = subprocess.Popen(
                    [*command, "--channel", CHANNEL, "--channel", f"{GIT_CHANNEL}=shop"],
                    env=env | self.team.slack.env,
                    cwd=self.log.parent,
                    stderr=self.log.open("a"),
                )

    def wait_until(self, condition):
        eventually(lambda: self.revive() or condition(), within=600, every=0.1)


@pytest.fixture
def shop(team, tmp_path):
    """Store a bare repository whose pull requests go to a mock forge. Return its path and those pull requests."""
    server = Server(tmp_path, {"README": b"shop\n"})
    with serve(MockForge("github")) as forge:
        project = forge.create("shop")
        team.admin.set_secret("GIT", TOKEN, workspace=team.workspace)
        options = {"web_url": project.url, "api_secret": "GIT", "workspace": team.workspace}
        team.admin.set_repository("shop", f"ssh://127.0.0.1{server.path}", **options)
        yield server.path, project.items


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.release) for each in range(1, 6))])
def test_each_acknowledged_mention_has_one_run_and_one_reply_in_order(team, slack_fleet, shop, seed, tmp_path):
    slack, saboteur = team.slack, Saboteur(team, slack_fleet, seed, tmp_path / "bridge.log")
    slack.add_channel(GIT_CHANNEL)
    channels = [GIT_CHANNEL] * GIT_THREADS + [CHANNEL] * (THREADS - GIT_THREADS)
    threads = {slack.write("", channel=each)["ts"]: each for each in channels}

    def are_answered():
        for clone in slack_fleet.data_dir.glob("work/*/wrong"):  # Each correction has been accepted by now.
            clone.with_name(".git").joinpath("go").touch()
        return all(len(slack.list_posts(root, "2", channel)) >= MENTIONS for root, channel in threads.items())

    try:
        for number in range(MENTIONS):
            texts = {CHANNEL: PLAIN[number], GIT_CHANNEL: CORRECTED[number]}
            sent = [slack.write(f"<@U0BOT> {texts[each]}", root, channel=each) for root, each in threads.items()]

            def are_acknowledged(sent=sent):
                for message in (each for each in sent if not slack.is_under_way(each["ts"])):
                    # Slack loses an event while no socket is open, so its writer repeats it.
                    slack.send_event(message, threads[message["thread_ts"]])
                return all(each["ts"] in slack.acknowledged for each in sent)

            saboteur.wait_until(are_acknowledged)
        saboteur.wait_until(are_answered)
        saboteur.victims.clear()
        saboteur.wait_until(lambda: all(_is_recorded(team, run) for run in team.list_runs()))
    finally:
        saboteur.process.terminate()
        status = saboteur.process.wait(60)
    assert (status, len(team.list_runs())) == (0, THREADS * MENTIONS)
    assert saboteur.log.read_text().count("serving the channels") > 2
    assert slack.edits and any(slack.list_posts(root, "start", each) for root, each in threads.items())
    for root, channel in threads.items():
        first, second = map(read_text, slack.list_posts(root, "2", channel))
        assert (first.split()[0], second.split()[0]) == ("reply-0", "reply-1")
        assert max(Counter(map(read_tag, slack.list_posts(root, channel=channel))).values()) == 1
        if channel == GIT_CHANNEL:
            assert ("I haven't published this yet" in first, "Published: right\n" in second) == (True, True), second
    server, pull_requests = shop
    published = git(server, "log", "--format=", "--name-only", "--branches", "--not", "main")
    assert (published.split(), len(pull_requests)) == (["right"] * GIT_THREADS, GIT_THREADS)


def _is_recorded(team, run):
    return f"oah:{run['id']}:{run['ended_at']}" in team.client.session(run["session_id"])["metadata"].get(
        "slack_posted", ()
    )
