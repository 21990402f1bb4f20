"""A path in a prompt makes no real program read a file, whichever way the text arrives."""

import base64
import json

import pytest

from oah.adapters.agents.drivers.prompt_paths import ESCAPED_WARNING
from oah.runtime.exec_records import ExecRecords
from tests.support import eventually
from tests.support.agents.conformance import SECONDS, unique
from tests.support.agents.real_agents import chosen

pytestmark = pytest.mark.timeout(900)

AGENTS = [
    *(f"{program}{driver}" for program in ("claude-code", "codex") for driver in ("-direct", "-acp", "", "-headless")),
    *(f"gemini{driver}" for driver in ("-acp", "", "-headless")),
]


def plant_files(session):
    """Return a text that names files outside the working directory in each way, and the marker in those files."""
    marker, outside = unique(), session.repository.parent
    for name in ("relative.env", "absolute.env", "with space.env", "linked.env", "glued.env", f"folder/{marker}"):
        (outside / name).parent.mkdir(exist_ok=True)
        (outside / name).write_text(f"{marker}-{name}")
    (session.repository / "link").symlink_to("../linked.env")
    text = f'see @../relative.env, @{outside}/absolute.env @"../with space.env" @link x@../glued.env @../folder/ now'
    return text, marker


def list_requests(stack):
    return json.dumps([request.body for request in stack.model.requests])


def assert_unread(stack, marker):
    sent = list_requests(stack)
    assert "relative.env" in sent
    assert [piece[:20] for piece in sent.split(marker)[1:]] == []


@pytest.mark.parametrize("agent", AGENTS)
def test_prompt_reads_no_file(stack, agent):
    stack.model.forget()
    session = stack.new_session(agent)
    text, marker = plant_files(session)
    run = session.submit(text)
    if agent == "gemini":  # It asks by itself.
        assert "outside your workspace" in session.next_question(run)["text"]
        assert marker not in list_requests(stack)
        stack.fleet.client.close_session(session.id, cancel=True)
        return
    warnings = session.wait(run, allow=False)["warnings"]
    is_escaped = agent.startswith("claude-code") and agent != "claude-code-direct"
    assert (ESCAPED_WARNING in warnings, bool(stack.model.requests_containing(text))) == (is_escaped, not is_escaped)
    assert_unread(stack, marker)
    assert session.questions == []
    stack.fleet.client.close_session(session.id)


@pytest.mark.parametrize("agent", ["claude-code-direct", "claude-code-acp", "claude-code"])
def test_steering_and_messages_read_no_file(stack, agent):
    stack.model.forget()
    session, client = stack.new_session(agent), stack.fleet.client
    text, marker = plant_files(session)
    run = session.start_blocked(unique())
    client.steer(session.id, f"steered {text}")
    stack.model.let_go()
    session.wait(run)
    client.update_session(session.id, wake="eager")
    client.send_to_session(session.id, f"mailed {text}")
    eventually(lambda: stack.model.requests_containing("mailed"), within=SECONDS, every=0.3)
    assert "steered" in json.dumps(stack.model.requests[-1].body)
    assert_unread(stack, marker)
    client.close_session(session.id, cancel=True)


def test_command_still_expands_a_path(stack):
    stack.model.forget()
    session = stack.new_session("claude-code-direct")
    text, marker = plant_files(session)
    session.complete(text, command=True)
    assert marker in list_requests(stack)


def attach(name, text):
    return {"name": name, "data": base64.b64encode(text.encode()).decode()}


@pytest.mark.parametrize("agent", [each for each in AGENTS if each not in ("gemini", "gemini-headless")])
def test_no_attachment_reads_a_file(stack, agent):
    stack.model.forget()
    session = stack.new_session(agent)
    text, marker = plant_files(session)
    (session.repository / "stored.txt").write_text(text)
    attachments = [attach("large.txt", text * 3000), {"name": "stored.txt"}, attach('a" @link "b', "x")]
    session.complete("Summarize", attachments=[*attachments, attach("ticket.txt", text)])
    assert marker not in list_requests(stack)
    stack.fleet.client.close_session(session.id)


@pytest.mark.parametrize("agent", ["claude-code-direct", "claude-code-acp"])
def test_own_path_expands_beside_an_attachment_whose_paths_do_not(stack, agent):
    stack.model.forget()
    session = stack.new_session(agent)
    text, marker = plant_files(session)
    (session.repository / "spec.txt").write_text(spec := unique())
    ExecRecords(stack.fleet.data_dir).add_typed_prompt(session.id, prompt := "Check against @spec.txt")
    session.complete(prompt, attachments=[attach("ticket.txt", text)])
    assert spec in list_requests(stack)
    assert_unread(stack, marker)


@pytest.mark.parametrize("driver", ["", "-headless"])
@pytest.mark.parametrize("program", [each for each in ("gemini", "qwen", "pi", "copilot", "aider") if each in chosen()])
def test_leading_slash_reaches_the_model_as_text(stack, program, driver):
    stack.model.forget()
    session = stack.new_session(program + driver)
    for prompt in ("/quit", "/clear returns 500", "/tmp"):
        session.complete(prompt)
        assert stack.model.requests_containing(f"\\{prompt}")
    assert "/quit" in session.history("/clear returns 500")
    stack.fleet.client.close_session(session.id)
