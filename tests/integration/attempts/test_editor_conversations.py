"""Several conversations delegate with one API key."""

from functools import partial

import httpx
import pytest

from oah.core.policy.delegation.conversations import Conversation
from tests.support.harnesses.delegation import OTHER, Player, call_tool, start_worker

pytestmark = pytest.mark.expensive


def call_as_codex(url, headers, tool, **arguments):
    params = {"name": tool, "arguments": arguments, "_meta": {"threadId": "thread-1"}}
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
    return httpx.post(url, json=body, headers=headers, timeout=90, trust_env=False).json()["result"]["content"][0][
        "text"
    ]


def test_each_conversation_keeps_its_children_and_results(site):
    start_worker(site, slots=3)
    url, key = (
        f"{site.command_env['OAH_API_URL']}/v1/mcp",
        {"authorization": f"Bearer {site.command_env['OAH_API_KEY']}"},
    )
    plain = partial(call_tool, url, key)
    titled = partial(plain, conversation="Fix the parser")
    codex = partial(call_as_codex, url, key)
    task = {"name": "tests", "agent": OTHER, "repository": site.repository()["url"]}
    full_name = Conversation.identify("Fix the parser").qualify("tests")

    assert titled("delegate", **task, task="One.").startswith(f"Started {full_name} ")
    first = Player(site)
    assert codex("wait").startswith("No child is working") and plain("wait").startswith("No child is working")
    assert "this conversation has no children" in codex("send", to="all", text="Hello.")
    first.end("First.", script="echo 1 > first")
    assert codex("wait", name="tests").endswith("First.")

    for window, text in ((codex, "Second."), (plain, "Third.")):
        assert window("delegate", **task, task="One.").startswith("Started tests")
        Player(site).end(text, script="echo 2 > later")
        assert window("wait").endswith(text)
        assert "a/later" in window("apply", name="tests") and "a/first" not in window("apply", name="tests")
    assert titled("wait").endswith("First.")
    assert "a/first" in titled("apply", name="tests")
    assert titled("apply", name="tests") == codex("apply", name=full_name)

    assert "no child is named" in plain("stop", name="tests", conversation="Another chat")
    assert "not a valid name" in plain("delegate", name="tests@000000", task="Two.")
    assert "keeps its own conversation" in codex("delegate", name=full_name, task="Two.")
    assert Player(site).read("first") == "1\n"
    assert len(plain("list").splitlines()) == 3
