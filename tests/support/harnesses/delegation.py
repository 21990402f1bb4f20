"""Let a test play a lead and its children on a `Site`, and call their tools through the worker's proxy."""

import json
import shlex
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

from tests.support.agents.scripted_agent import hold, reply

AGENT, OTHER = "claude-code-direct", "codex-direct"


def call_tool(url, headers, tool, **arguments):
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool, "arguments": arguments}}
    response = httpx.post(url, json=body, headers=headers, timeout=90, verify=False, trust_env=False).json()
    if "result" not in response:
        return response
    return "error: " * response["result"]["isError"] + response["result"]["content"][0]["text"]


def build_tool_command(tool, **arguments):
    """Return a shell command with which an agent calls a tool, and repeats the call until it can print the result."""
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool, "arguments": arguments}}
    headers = f'-H "authorization: Bearer $OAH_RUN_KEY" -H "idempotency-key: {uuid.uuid4()}"'
    data = shlex.quote(json.dumps(body))
    call = f"curl -fsS {headers} -H content-type:application/json -d {data} $OAH_API_URL/v1/mcp"
    return f'(. $OAH_SCRATCH/run.env; until [ -n "$answer" ]; do answer=$({call}) || exit; done; echo "$answer")'


class Player:
    """The next turn that any agent starts."""

    def __init__(self, site):
        self.site = site
        self.turn = site.agent.await_hold()
        self.run = self.turn.request.run_id
        self.shell = self.turn.call_tool

    def __call__(self, tool, **arguments):
        server = self.turn.spec.options["mcp_servers"]["oah"]
        return call_tool(server["url"], server["headers"], tool, **arguments)

    def repeat(self, tool, **arguments):
        """Make one call twice, as the proxy does after a lost response."""
        headers = {"authorization": f"Bearer {self.turn.env['OAH_RUN_KEY']}", "idempotency-key": tool}
        return [call_tool(f"{self.turn.env['OAH_API_URL']}/v1/mcp", headers, tool, **arguments) for _ in range(2)]

    def wait(self):
        pool = ThreadPoolExecutor(1)
        waited = pool.submit(self, "wait")
        pool.shutdown(wait=False)
        self.site.await_status(self.run, "waiting_tool")
        return waited

    def delegate(self, name="parser", task="Parse."):
        assert "Use wait" in self("delegate", name=name, task=task)
        return Player(self.site)

    def end(self, result="Done.", *, script=None):
        if script:
            self.shell(script)
        self.turn.result = reply(result) if isinstance(result, str) else result
        self.turn.released = True

    def read(self, name):
        return Path(self.turn.spec.cwd, name).read_text()


def finish_task(lead, script):
    lead.delegate(task=script).end(script=script)
    assert "parser has finished" in lead("wait")


def start_worker(site, slots=2):
    site.agent.default = [lambda turn: hold(turn, within=90), lambda turn: turn.result]
    settings = {"worker": {"profiles": (AGENT, OTHER), "slots": slots}}
    return site.start_worker(settings=settings, api_url=lambda: site.command_env["OAH_API_URL"])


def start_lead(site, *, slots=2, **fields):
    start_worker(site, slots)
    site.open_session(AGENT, delegate_to=[OTHER], **fields)
    site.submit()
    return Player(site)
