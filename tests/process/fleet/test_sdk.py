"""Use `Client` and `AsyncClient` against real processes, configured only by the environment."""

import asyncio
import re
import socket
from contextlib import aclosing
from pathlib import Path

import pytest

from oah.client import AsyncClient, Client
from oah.core.dialogue.frames import Snapshot
from oah.errors import AgentError, NotFound
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support import eventually
from tests.support.plugins.warm import warm
from tests.support.source import ROOT

pytestmark = pytest.mark.process

SEPARATORS = "a\u2028b\u2029c\x85d😀"


@pytest.fixture(scope="module")
def fleet():
    with (
        short_directory() as directory,
        Fleet(directory, workers=1, lease_seconds=30, starter=warm(), ready_within=120) as fleet,
    ):
        yield fleet


@pytest.fixture(autouse=True)
def client(fleet, monkeypatch):
    """Every proxy variable points at a port that refuses connections, so a proxied request fails its test."""
    monkeypatch.setenv("OAH_API_URL", fleet.url)
    monkeypatch.setenv("OAH_API_KEY", fleet.key + "\n")
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        for name, scheme in (("http_proxy", "http"), ("https_proxy", "http"), ("all_proxy", "socks5")):
            monkeypatch.setenv(name, f"{scheme}://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        with Client() as client:
            yield client


def test_reference_examples(capsys):
    for example in re.findall(r"```python\n(.*?)```", (ROOT / "docs/reference/sdk.md").read_text(), re.DOTALL):
        exec(example, {})
    assert capsys.readouterr().out.split() == ["hello", "streamed", "completed", "0", "1", "2"]


def test_execute_takes_paths_and_closes_its_session(client, tmp_path):
    script = tmp_path / "job.sh"
    script.write_text("pwd", encoding="utf-8-sig")
    result = client.execute(script, agent="shell", cwd=Path("/usr"))
    assert (result["status"], result["output"].strip()) == ("completed", "/usr")
    assert client.session(result["session_id"])["state"] != "open"


def test_execute_returns_long_output_whole(client):
    assert client.execute("seq 200000", agent="exec")["output"].split() == [str(n) for n in range(1, 200001)]


def test_execute_with_the_same_key_runs_once(client):
    first, second = (client.execute("true", agent="exec", idempotency_key="once") for _ in range(2))
    assert first["id"] == second["id"]


def test_execute_raises_only_with_check(client):
    assert client.execute("exit 3", agent="exec")["exit_code"] == 3
    with pytest.raises(AgentError) as caught:
        client.execute("exit 3", agent="exec", check=True)
    assert caught.value.code == "exit_nonzero"


def test_execute_cancels_its_run_on_timeout(client):
    session = client.create_session("shell")
    with pytest.raises(TimeoutError):
        client.execute("true", session=session, delay=3600, timeout=0.1)
    assert [run["status"] for run in client.runs(session=session)] == ["cancelled"]


def test_unicode_line_separators_survive_streaming(client):
    run = client.submit(client.create_session("shell"), r"printf 'a\xe2\x80\xa8b\n'")
    assert "a\u2028b" in "".join(event.data["text"] for event in client.stream(run) if event.type == "run.output")
    mailbox = client.create_mailbox()
    client.send_message(mailbox, SEPARATORS)
    assert next(client.subscribe(mailbox))["payload"].decode() == SEPARATORS


def test_waiting_async_calls_leave_the_event_loop_free():
    async def scenario():
        async with AsyncClient() as client:
            mailbox = await client.create_mailbox()
            async with aclosing(client.subscribe(mailbox)) as messages:
                message, _ = await asyncio.gather(anext(messages), client.send_message(mailbox, SEPARATORS))
            with pytest.raises(NotFound):
                await client.run("run_unknown")
            return message["payload"].decode()

    assert asyncio.run(scenario()) == SEPARATORS


def test_cancelling_the_task_cancels_the_run(client):
    session = client.create_session("shell")

    async def scenario():
        async with AsyncClient() as asynchronous:
            task = asyncio.create_task(asynchronous.execute("echo up; sleep 600", session=session))
            async for event in asynchronous.stream(session):
                if event.type == "run.output":
                    break
            async with asynchronous.attach(session_id=session) as terminal:
                while not isinstance(await terminal.receive(), Snapshot):
                    assert terminal.code is None
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(scenario())
    assert eventually(lambda: client.runs(session=session, status="cancelled"), within=60)
