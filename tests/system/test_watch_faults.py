"""Twenty issues get a pull request and a review each, while every part of the deployment fails.

The agents wait at a gate, so each fault meets active runs. Gitea delivers every webhook twice.
"""

import contextlib
import json
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import task_agent
from tests.support.plugins.warm import warm
from tests.support.servers.gitea import gitea_server
from tests.support.servers.servers_redis import RealServer, valkey_binary

pytestmark = pytest.mark.timeout(3600)

ISSUES = range(1, 21)
SLOTS = 3
CONTROLLERS = ("controller", "controller-2")


class Gate(ThreadingHTTPServer):
    """Holds each agent's turn until the test admits it. `arrivals` has the task of every turn that began."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            gate = self.server
            with gate.changed:
                gate.arrivals.append(self.path)
                position = len(gate.arrivals)
                gate.changed.wait_for(lambda: position <= gate.admitted)
            with contextlib.suppress(ConnectionError):
                self.send_response_only(204)
                self.end_headers()

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.changed, self.arrivals, self.admitted = threading.Condition(), [], 0

    def admit(self, count=None):
        """Let the waiting turns end, or the first `count` turns."""
        with self.changed:
            self.admitted = len(self.arrivals) if count is None else count
            self.changed.notify_all()

    def wait_for_turns(self):
        wait_for(lambda: len(self.arrivals) >= self.admitted + 2, "two turns at the gate")


class Scene:
    """The deployment, its repository and the faults."""

    def __init__(self, fleet, redis, gitea, gate):
        self.fleet, self.client, self.redis, self.gitea, self.gate = fleet, fleet.client, redis, gitea, gate
        self.repo = gitea.create({"README": b"shop\n"})

    def call(self, method, path, **body):
        return self.gitea.call(method, f"/repos/bot/{self.repo.name}/{path}", **body)

    def watch(self):
        self.client.set_secret("GIT", self.gitea.token)
        self.client.set_secret("HOOK", "dummy-hook-secret")
        self.client.set_repository("shop", self.repo.url, secret="GIT")
        session = {"agent": "coder", "env": {"GATE": f"http://127.0.0.1:{self.gate.server_port}"}}
        path = self.client.watch_repository("shop", session=session, webhook_secret="HOOK")["webhook_path"]
        config = {"url": self.fleet.url + path, "content_type": "json", "secret": "dummy-hook-secret"}
        for _ in range(2):
            self.call("POST", "hooks", type="gitea", active=True, events=["issues", "pull_request"], config=config)

    def comments(self, number, kind):
        bodies = (each["body"] for each in self.call("GET", f"issues/{number}/comments"))
        return [each for each in bodies if each.startswith(f"<!-- oah:{kind}")]

    def kill_worker(self):
        """Kill the worker of a turn that waits at the gate. Other active runs may be cloning or pushing."""
        issue = re.search(r"task-(\d+)", self.gate.arrivals[-1])[1]
        [session] = [each["id"] for each in self.client.sessions() if each["labels"]["oah.issue"] == issue]
        [run] = self.client.runs(session=session, status="running")
        worker = self.fleet.worker_of(run["worker_id"])
        self.fleet.kill(worker)
        self.fleet.restart(worker)

    def kill_leader(self):
        def find_leader():
            holder = (self.redis.client().get("oah:{g}:leader") or b"").decode()
            return next((name for name in CONTROLLERS if f".{self.fleet.pids[name]}." in holder), None)

        leader = wait_for(find_leader, "a leader")
        self.fleet.kill(leader)
        self.fleet.restart(leader)

    def flush_redis(self):
        self.redis.client().flushall()

    def restart_gitea(self):
        """Keep Gitea down until a poll has failed and a worker has given up on it."""

        def list_failed():
            return [
                each for each in self.client.runs() if (each["error"] or {}).get("code") == "repository_unreachable"
            ]

        self.gitea.stop()
        self.gate.admit()
        wait_for(list_failed, "a failed attempt")
        wait_for(lambda: self.client.watches()[0]["error"], "a polling error")
        self.gitea.start()

    def inject(self, *faults):
        for fault in faults:
            self.gate.wait_for_turns()
            fault()
            self.gate.admit()
        self.gate.admit(sys.maxsize)

    def wait_for_replies(self, numbers):
        for number in numbers:
            wait_for(lambda number=number: self.comments(number, "reply"), f"the reply on {number}")
        self.gate.admit()


def wait_for(condition, description):
    return eventually(condition, within=150, every=0.5, description=description)


@pytest.fixture
def scene(postgres_server, short_tmp):
    (short_tmp / "agents.d").mkdir()
    argv = json.dumps([sys.executable, "-I", "-S", task_agent.__file__])
    (short_tmp / "agents.d" / "coder.toml").write_text(f'kind = "acp"\nargv = {argv}\n')
    with contextlib.ExitStack() as stack:
        gitea, gate = stack.enter_context(gitea_server()), stack.enter_context(Gate())
        threading.Thread(target=gate.serve_forever, daemon=True).start()
        stack.callback(gate.shutdown)
        redis = RealServer("valkey", valkey_binary())
        stack.callback(redis.remove)
        redis.start()
        fleet = Fleet(
            short_tmp,
            slots=SLOTS,
            controllers=len(CONTROLLERS),
            database_url=postgres_server.url(postgres_server.create(template="template0")),
            redis_url=redis.url,
            lease_seconds=30,
            env={
                "OAH_SECRETS_KEY": "dummy-" * 8,
                "OAH_WORKER__REPOSITORIES": gitea.url,
                "OAH_WATCH__POLL_SECONDS": "10",
            },
            starter=warm(),
            ready_within=180,
        )
        stack.enter_context(fleet)
        stack.callback(gate.admit, sys.maxsize)
        yield Scene(fleet, redis, gitea, gate)


def test_twenty_issues_with_reviews_lose_and_repeat_nothing(scene):
    client = scene.client
    scene.watch()
    label = scene.call("POST", "labels", name="oah", color="#000000")["id"]
    for number in ISSUES:
        scene.call("POST", "issues", title=f"Issue {number}", body=f"Write task-{number}", labels=[label])
    wait_for(client.sessions, "the first session")
    scene.kill_leader()  # It is starting the other sessions and posting their status.
    scene.inject(scene.kill_worker, scene.flush_redis, scene.restart_gitea)
    scene.wait_for_replies(ISSUES)

    pulls = {int(re.search(r"Closes #(\d+)", each["body"])[1]): each for each in scene.repo.pull_requests()}
    assert sorted(pulls) == list(ISSUES), [each["error"] for each in client.runs() if each["error"]]
    for number, pull in pulls.items():
        remark = {"path": f"task-{number}", "new_position": 1, "body": f"Write task-{number}-review"}
        scene.call("POST", f"pulls/{pull['number']}/reviews", event="COMMENT", body="One remark", comments=[remark])
    scene.inject(scene.restart_gitea, scene.kill_worker, scene.flush_redis)
    wait_for(lambda: any(scene.comments(each["number"], "reply") for each in pulls.values()), "the first reply")
    scene.kill_leader()  # It is posting the other replies.
    scene.wait_for_replies(each["number"] for each in pulls.values())

    # A thread shows its final status only after it has handled everything else.
    for pull in pulls.values():
        scene.call("PATCH", f"pulls/{pull['number']}", state="closed")
    for number in (*ISSUES, *(each["number"] for each in pulls.values())):
        wait_for(
            lambda number=number: ", because the" in "".join(scene.comments(number, "status")), f"the end of {number}"
        )

    sessions = {int(each["labels"]["oah.issue"]): each["id"] for each in client.sessions()}
    assert (len(client.sessions()), len(scene.repo.pull_requests()), sorted(sessions)) == (20, 20, list(ISSUES))
    for number, pull in pulls.items():
        tasks = [f"task-{number}", f"task-{number}-review"]
        assert [each["status"] for each in client.runs(session=sessions[number])] == ["completed"] * 2
        assert scene.repo.changes(sessions[number]) == {each: each for each in tasks}
        assert len(scene.repo.commits(sessions[number])) == 2
        for item, task in zip((number, pull["number"]), tasks, strict=True):
            [status], [reply] = scene.comments(item, "status"), scene.comments(item, "reply")
            assert sessions[number] in status and task in reply.split()
            assert len(scene.comments(item, "")) == 2
    assert len(scene.gate.arrivals) > 40, "no kill interrupted a turn"
    assert re.search(r'oah_http_requests_total\{(?=.*forge-webhooks)(?=.*status="2)', client.metrics())
    wait_for(lambda: client.watches()[0]["error"] is None, "a poll without an error")
