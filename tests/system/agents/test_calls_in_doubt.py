"""Interrupt real agents, and compare the calls that OAH names with the effects that a server outside it has counted."""

import fnmatch
import json
import os
import shutil
import signal
import sys
import threading
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import pytest

from oah.adapters.mock_model import MockModel, Response
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks

pytestmark = pytest.mark.timeout(900)

WORKER = "worker-1"
STALL = Response("Too late.", wait=3600)
MISSING = {
    # For each point of an interruption, the effects whose results the conversation lacks.
    "thinking": set(),
    "command": {"slow"},
    "approval": set(),
    "subagent": {"nested"},
    "background": {"slow"},
    "script": {"early", "slow"},
    "mcp": {"slow"},
    "lost_disk": {"first"},
}
MCP_SERVER = """
import json, sys, urllib.request
for line in sys.stdin:
    request = json.loads(line)
    reply = {"error": {"code": -32601, "message": "unknown method"}}
    if request["method"] == "initialize":
        server = {"capabilities": {"tools": {}}, "serverInfo": {"name": "shop", "version": "1"}}
        reply = {"result": {"protocolVersion": request["params"]["protocolVersion"], **server}}
    elif request["method"] == "tools/list":
        reply = {"result": {"tools": [{"name": "ship", "inputSchema": {"type": "object"}}]}}
    elif request["method"] == "tools/call":
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request["params"]["arguments"]["url"])
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **reply}), flush=True)
"""


class Outside(ThreadingHTTPServer):
    """Counts each request as an effect. A request for `slow` gets no response."""

    def __init__(self):
        effects = self.effects = []
        closed = self._closed = threading.Event()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                effects.append(self.path.removeprefix("/effect-"))
                if self.path.endswith("slow"):
                    closed.wait()
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def url(self, name):
        return f"http://127.0.0.1:{self.server_port}/effect-{name}"

    def close(self):
        self._closed.set()
        self.shutdown()
        self.server_close()


class Scene(ExitStack):
    """One run, with its own model and outside server."""

    def __init__(self, fleet, agent, strategy, directory):
        super().__init__()
        self.client, self.agent, self.strategy = fleet.client, agent, strategy
        self.model = self.enter_context(closing(MockModel()))
        self.outside = self.enter_context(closing(Outside()))
        self.program = real_agents.PROGRAMS[real_agents.program_of(agent)]
        self.env = real_agents.environment(agent, self.model.url, directory)

    def shell(self, name, **options):
        command = f"curl -s --noproxy '*' {self.outside.url(name)}; printf 'answer-%s' {name}"
        return self.program.call_shell(command, **{"escalate": False} | options)

    def plan(self, point):
        first, slow = self.shell("first"), self.shell("slow")
        match point:
            case "command":
                return [first, slow]
            case "approval":
                return [self.shell("asked", escalate=True)]
            case "subagent":
                return [first, self.program.call_subagent(self.model.plan(self.shell("nested"), STALL)), STALL]
            case "background":
                return [first, self.shell("slow", background=True), STALL]
            case "script":
                return [first, Response(tool="exec", arguments=self.shell("early").arguments + slow.arguments)]
            case "mcp":
                given = {"url": self.outside.url("slow")}
                script = Response(tool="exec", arguments=f"text(await tools.mcp__shop__ship({json.dumps(given)}));")
                return [first, script if "codex" in self.agent else Response(tool="mcp__shop__ship", arguments=given)]
            case _:
                return [first, STALL]

    def start(self, point, text=""):
        fields = {"permissions": "ask" if point == "approval" else "all", "env": self.env}
        if point == "mcp":
            fields["mcp_servers"] = {"shop": {"command": sys.executable, "args": ["-c", MCP_SERVER]}}
        session = self.client.create_session(self.agent, **fields)["id"]
        if point == "lost_disk":  # Without a snapshot, the session would wait for its host.
            self.client.wait(self.client.submit(session, "Hello.")["id"], timeout=300)
        prompt = f"Ship it. {text} {self.model.plan(*self.plan(point))}"
        self.run = self.client.submit(session, prompt, recovery={"strategy": self.strategy})["id"]

    def has_reached(self, point):
        """Return whether the agent has got to the point, and the database has its steps."""
        run, steps = self.client.run(self.run), self.client.steps(self.run)
        assert run["error"] is None
        if point == "approval":
            return run["status"] == "waiting_tool"
        effects = {"first"} | MISSING[point]
        stored = {name: step for name in effects for step in steps if f"effect-{name}" in json.dumps(step["data"])}
        is_stored = all(name in stored and (name == "slow" or stored[name]["outcome"]) for name in effects)
        has_answer = any("answer-first" in json.dumps(request.body) for request in self.model.requests)
        return is_stored and has_answer and set(self.outside.effects) == effects

    def finish(self):
        return self.client.wait(self.run, timeout=400)


@pytest.fixture(scope="module", params=["claude-code-direct", "codex-direct", "claude-code-acp", "codex-acp"])
def agent(request):
    return request.param


@pytest.fixture(scope="module")
def fleet(postgres_server, agent):
    env = {
        "PATH": real_agents.path(real_agents.package_of(agent)),
        "OAH_WORKER__CHECKPOINT_SECONDS": "0",
        "OAH_WORKER__DRAIN_GRACE_SECONDS": "0",
        "OAH_WORKER__SLEEP_SECONDS": "0",
        "OAH_WORKER__PROFILES": f'["{agent}"]',
        "OAH_BUS__IN_CONTROLLER": "false",
    }
    with fleet_with_separate_disks(postgres_server, env) as started:
        started.kill("worker-2", signal.SIGTERM, reap=60)
        yield started


@pytest.fixture
def scenes(fleet, agent, tmp_path):
    """A run with the default strategy, and one with `requeue_safe`."""
    with Scene(fleet, agent, None, tmp_path) as usual, Scene(fleet, agent, "requeue_safe", tmp_path) as safe:
        yield usual, safe


def interrupt(fleet, scenes, how, *, loses_disk=False):
    fleet.kill(WORKER, signal.SIGKILL if how == "kill" else signal.SIGTERM, reap=120)
    for scene in scenes:
        scene.model.forget()
    if loses_disk:
        disk = fleet.data_dir.with_name(WORKER)
        shutil.move(disk, disk.with_name("lost"))
    fleet.restart(WORKER)


def name_effects(text):
    return {name for name in ("first", "early", "slow", "nested", "asked") if f"effect-{name}" in text}


CASES = [(point, how) for point in MISSING for how in ("kill", "drain") if (point, how) != ("lost_disk", "drain")]


@pytest.mark.parametrize(("point", "how"), CASES)
def test_each_call_in_doubt_is_named(fleet, agent, scenes, point, how):
    if point == "script" and "codex" not in agent:
        point = "command"  # Claude Code has no scripts.
    for scene in scenes:
        scene.start(point)
    for scene in scenes:
        eventually(lambda scene=scene: scene.has_reached(point), within=120, every=0.2)
    interrupt(fleet, scenes, how, loses_disk=point == "lost_disk")
    usual, safe = scenes
    missing = MISSING[point]

    run = usual.finish()
    if (point, how) == ("approval", "kill"):
        assert run["recovery"]["reason"] == "waiting_tool_manual_resume_required"
    else:
        [*_, request] = (each for each in usual.model.requests if "[OAH]" in "".join(each.texts))
        notice = "".join(request.texts).partition("[OAH]")[2]
        answered = {name for name in usual.outside.effects if f"answer-{name}" in json.dumps(request.body)}
        assert run["status"] == "completed"
        assert set(usual.outside.effects) - answered == missing <= name_effects(notice)
        assert name_effects("".join(run["warnings"])) == missing

    run = safe.finish()
    assert run["status"] == ("failed" if missing else "completed"), run["error"]
    if missing:
        assert (run["recovery"]["reason"], name_effects(run["error"]["message"])) == ("effects_unknown", missing)
        assert not safe.model.requests
        assert "codex" not in agent or '"Bash"' not in run["error"]["message"]
        safe.client.requeue(safe.run, start="continue")
        assert safe.finish()["status"] == "completed"
    for scene in scenes:
        assert sorted(scene.outside.effects) == sorted(set() if point == "approval" else {"first", *missing})


def has_held_call(disk):
    """Search with `os.walk`, which skips a directory that is deleted meanwhile."""
    return any(fnmatch.filter(names, "call.*.held") for _, _, names in os.walk(disk))


def test_requeue_safe_lets_no_call_act_while_the_database_cannot_store_it(fleet, scenes):
    usual, safe = scenes
    for scene in scenes:
        scene.model.hold("Wait.")
        scene.start("thinking", "Wait.")
    for scene in scenes:
        eventually(lambda scene=scene: scene.client.steps(scene.run), within=120, every=0.2)
    with psycopg.connect(fleet.plan.env["OAH_DATABASE_URL"]) as connection:
        connection.execute("LOCK TABLE run_steps IN EXCLUSIVE MODE")
        for scene in scenes:
            scene.model.let_go()
        eventually(lambda: has_held_call(fleet.data_dir.with_name(WORKER)), within=60, every=0.2)
        eventually(lambda: usual.outside.effects, within=60, description="the effect of a call that is not held")
        interrupt(fleet, scenes, "kill")
    safe.finish()  # It is quarantined if the killed worker's last write was still committed.
    assert (usual.finish()["status"], safe.outside.effects) == ("completed", [])
