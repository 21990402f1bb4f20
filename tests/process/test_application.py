"""The SDK behind an application: callbacks, typed events, the stand-in agent and the manual's examples."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from oah.api.openapi.schemas import EVENT_SCHEMA
from oah.client import AsyncClient, KeyedSession, Refusal
from oah.errors import Conflict
from oah.testing.fleet import Fleet
from oah.testing.stand_in import install_stand_in
from tests.compatibility.deployment import short_directory
from tests.support.checks.doc_examples import write_tutorial_files
from tests.support.checks.response_checker import find_mismatches
from tests.support.plugins.warm import warm
from tests.support.source import ROOT

pytestmark = pytest.mark.expensive

AGENT = "claude-code-direct"
RULES = [{"action": "ask", "name": "risky", "matches": "risky"}, {"action": "deny", "matches": "forbidden"}]


@pytest.fixture(scope="module")
def fleet():
    with short_directory("/var/tmp") as directory:  # Without namespaces, data in /tmp gives each run a warning.
        install_stand_in(directory, AGENT)
        options = {"lease_seconds": 30, "recovery": "requeue_all", "ready_within": 120}
        with Fleet(directory, workers=1, starter=warm(), **options) as started:
            started.client.set_secret("ANTHROPIC_API_KEY", "a-dummy-key")
            started.client.create_workspace("careful")
            started.client.update_workspace("careful", answers=RULES)
            yield started


@pytest.fixture
def client(fleet):
    """The fleet's client. Afterwards, the events of the newest run must match their declared types."""
    yield fleet.client
    for event in fleet.client.events(fleet.client.runs(limit=1)[0], timeout=120):
        assert list(find_mismatches(EVENT_SCHEMA, json.dumps(event).encode())) == []


@pytest.mark.journey
def test_callbacks_get_the_text_and_answer_the_questions(client):
    texts = []
    answers = {"Which order?": "42", "look up": "yes", "refund": Refusal("Offer a voucher.")}
    result = client.execute(
        "[[ask Which order?]]\n[[permission look up]]\n[[permission refund]]\n[[json no]]\n[[json 1]]\n[[json [[2]]]]",
        agent=AGENT,
        output_schema={"type": "array"},
        on_text=texts.append,
        on_question=lambda question: answers[question["text"].splitlines()[-1]],
    )
    assert (result["structured_output"], result["warnings"]) == ([[2]], [])
    assert re.search("Answer: 42.*Approved: look up.*Refused: refund.*Offer a voucher", "".join(texts), re.DOTALL)
    assert b"was rejected" in client.recording(result["id"], text=True)


def test_async_client_awaits_its_callbacks(fleet, client):
    async def approve(question):
        return "yes" if await shared.health() else "no"

    shared = AsyncClient(fleet.url, fleet.key)
    assert (
        asyncio.run(shared.execute("[[permission ls]]", agent=AGENT, on_question=approve))["output"] == "Approved: ls"
    )
    with pytest.raises(TypeError, match="AsyncClient"):
        client.execute("[[permission ls]]", agent=AGENT, on_question=approve)


def test_wrong_answer_of_a_callback_cancels_the_run(client):
    with pytest.raises(TypeError, match="not True"):
        client.execute("[[permission ls]]", agent=AGENT, on_question=lambda _: True)
    assert client.wait(client.runs(limit=1)[0])["status"] == "cancelled"


def test_stand_in_takes_production_options_and_keeps_its_conversation(client):
    options = {"model": "opus", "effort": "high", "instructions": "Be brief.", "permissions": "plan"}
    servers = {"crm": {"type": "http", "url": "http://127.0.0.1:9/mcp"}}
    ticket = KeyedSession("options", AGENT, mcp_servers=servers, project_config="none", **options)
    result = client.execute("[[options]]", session=ticket, attachments=[{"name": "a.txt", "data": "aGk="}], check=True)
    assert json.loads(result["output"]) == {**options, "mcp_servers": ["crm"], "ignores_project": True}
    client.update_session(result["session_id"], model="haiku")
    result = client.execute("[[write out/a.txt hi]]\n[[history]]", session=KeyedSession("options"))
    assert json.loads(result["output"]) == ["[[options]]"]
    assert client.download_file(result["session_id"], "out/a.txt") == b"hi\n"


def test_stand_in_keeps_the_workspaces_patterns_even_with_yes(fleet, client):
    session = client.create_session(AGENT, workspace="careful", permissions="all")["id"]
    prompt = "[[permission ls]]\n[[write forbidden x]]\n[[permission risky]]\n[[write risky.txt x]]"
    command = [Path(sys.executable).with_name("oah"), "exec", "--session", session, "--yes", prompt]
    env = {**os.environ, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    done = subprocess.run(command, input="yes\nno\n", env=env, text=True, capture_output=True)
    assert done.returncode == 0, done.stderr
    assert re.findall("(?:Approved|Refused): .*", done.stderr) == [
        "Approved: ls",
        "Refused: forbidden",
        "Approved: risky",
        "Refused: risky.txt",
    ]
    assert done.stderr.count("the rule 'risky' needs a person's answer") == 2


@pytest.mark.parametrize(
    ("prompt", "code", "message"),
    [
        ("[[fail no CRM]]", "agent_failed", "no CRM"),
        ("[[sya x]]", "agent_failed", "sya"),
        ("[[exit 3]]", "agent_exited", "3"),
    ],
)
def test_stand_in_fails_on_request(client, prompt, code, message):
    error = client.execute(prompt, agent=AGENT)["error"]
    assert (error["code"], message in error["message"]) == (code, True)


def test_timeout_says_that_it_cancelled_the_run(client):
    with pytest.raises(TimeoutError, match="so its cancellation was requested"):
        client.execute("[[sleep 600]]", agent=AGENT, timeout=0)
    assert client.wait(client.runs(limit=1)[0])["status"] == "cancelled"


def test_duplicate_call_never_cancels_the_original_run(client):
    def repeat_and_approve(_):
        with pytest.raises(TimeoutError, match="nothing was cancelled"):
            client.execute("[[permission ls]]", agent=AGENT, idempotency_key="once", timeout=0)
        with pytest.raises(Conflict):
            client.execute("another prompt", agent=AGENT, idempotency_key="once")
        return "yes"

    result = client.execute("[[permission ls]]", agent=AGENT, idempotency_key="once", on_question=repeat_and_approve)
    assert result["status"] == "completed"


def test_recovered_run_announces_that_it_repeats_text(fleet, client):
    shown, discarded = [], []

    def lose_worker_once(_):
        if discarded:
            return "yes"
        fleet.kill(0, signal.SIGKILL)
        fleet.restart(0)
        return None

    def clear():
        discarded.append("".join(shown))
        shown.clear()

    callbacks = {"on_text": shown.append, "on_question": lose_worker_once, "on_restart": clear}
    result = client.execute("[[say Hello]]\n[[permission ls]]", agent=AGENT, check=True, **callbacks)
    assert sum(each.restarts for each in client.stream(result["id"])) == 1
    assert (len(discarded), "".join(shown).split()) == (1, ["Hello", "Approved:", "ls"])


def test_readme_example(fleet, monkeypatch, capsys):
    monkeypatch.setenv("OAH_API_URL", fleet.url)
    monkeypatch.setenv("OAH_API_KEY", fleet.key)
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    exec(next(each for each in examples if "KeyedSession" in each), {})
    assert "late order" in capsys.readouterr().out


def test_tutorial_passes_its_own_test(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)  # It may name the options of this project's plugins.
    write_tutorial_files(tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload"], cwd=tmp_path, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_tutorial_sends_the_messages_behind_a_rejected_one_again(fleet, tmp_path, monkeypatch):
    monkeypatch.setenv("OAH_API_URL", fleet.url)
    monkeypatch.setenv("OAH_API_KEY", fleet.key)
    write_tutorial_files(tmp_path)
    app = {"__file__": str(tmp_path / "app.py")}
    exec(compile((tmp_path / "app.py").read_text(), "app.py", "exec", dont_inherit=True), app)
    app["REJECTED"] = ("agent_failed",)

    async def converse():
        texts = ("Hello.", "[[fail rejected]]", "[[fail behind it]]")
        runs = [await app["submit"](app["conversation"](8), text, f"m{n}") for n, text in enumerate(texts)]
        await app["oah"].wait(runs[-1], timeout=120)
        again = (await app["read_reply"](runs[-1]))["again"]
        await app["oah"].wait(again, timeout=120)
        return again, await app["read_reply"](again)

    again, reply = asyncio.run(converse())
    assert (fleet.client.run(again)["input"], reply["status"]) == ("[[fail behind it]]", "failed")
    assert len(fleet.client.runs(key="ticket-8")) == 4
