"""A real program follows each change of a setting, whatever it has saved or remembers from earlier runs."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import pytest

from oah.adapters.mock_model import Response, mock_model
from oah.core.model.fields import SETTINGS
from tests.support import eventually
from tests.support.agents.conformance import SECONDS, unique
from tests.support.mocks import mcp_server

pytestmark = pytest.mark.timeout(900)

DIRECT = ["claude-code-direct", "codex-direct"]
OTHERS = ["claude-code-acp", "codex-acp", "claude-code", "codex"]
SERVER = {"command": "python3", "args": ["-c", Path(mcp_server.__file__).read_text()]}
MEMORY_BYTES, PROCESSES = 900 * 2**20, 60
"""Limits that leave room for the program itself."""


def send(session, command=None):
    """Complete a run, and return the model's last request. A `command` is run in it, inside any sandbox."""
    calls = [session.program.call_shell(command, escalate=False)] if command else []
    session.model.forget()
    session.complete(session.model.plan(*calls, "Done."))
    return max((each.body for each in session.model.requests), key=lambda body: len(json.dumps(body)))


def read_output(command):
    def read(session):
        word = unique()
        request = json.dumps(send(session, f"printf '%s=%s=' {word} \"$({command})\""))
        return request.split(f"{word}=")[1].partition("=")[0]

    return read


def read_instructions(session):
    request = json.dumps(send(session))
    return request.rfind("Speak Latin") > request.rfind("no such instructions")


def read_level(session):
    send(session, f"touch {(name := unique())}")
    return (session.repository / name).exists()


def read_server(session):
    """Return whether the model can call a tool of the MCP server."""
    call = Response(tool="exec", arguments="text(await tools.mcp__notes__lookup({}))")
    if "codex" not in session.agent:
        send(session)  # Claude Code's first turn does not wait for the server.
        call = Response(tool="mcp__notes__lookup")
    return "completed" in session.outcomes(session.complete(session.model.plan(call, "Done.")), "tool")


def read_skill(session):
    """Return whether a skill that is added to the checkout now reaches the model."""
    name = unique()
    for directory in (".claude", ".agents"):
        session.write(f"{directory}/skills/{name}/SKILL.md", f"---\nname: {name}\ndescription: {name}\n---\n")
    session.client.update_session(session.id, env=session.env | {"RESTART": name})
    return name in json.dumps(send(session))


def exceed(setting, limit, command, metric):
    """Return a function that lets the model use more than a limit, and returns the run's error code."""

    def read(session):
        def is_measured():
            loads = (each for worker in session.client.workers() for each in worker["session_resources"])
            return any(each["session_id"] == session.id and each[metric] > limit for each in loads)

        session.write("exceed.py", f"import os, time\n{command}\nwhile not os.path.exists('done'): time.sleep(1)\n")
        (session.repository / "done").unlink(missing_ok=True)
        run = session.submit(session.model.plan(session.program.call_shell("python3 exceed.py"), "Done."))
        if not session.client.session(session.id).get(setting):
            eventually(lambda: session.poll(run) or is_measured(), within=SECONDS, every=0.5)
            session.write("done", "")
        code = (session.wait(run)["error"] or {}).get("code")
        eventually(lambda: not is_measured(), within=SECONDS, every=0.5)
        return code

    return read


def read_message(session):
    """Return whether the message of an unrelated session's agent reaches the model."""
    client, word = session.client, unique()
    headers = '-H "authorization: Bearer $OAH_RUN_KEY" -H content-type:application/json'
    url = f"$OAH_API_URL/v1/sessions/{session.id}/messages"
    sender = client.create_session("exec")["id"]
    client.execute(f"""curl -sS {headers} -d '{{"text": "{word}"}}' {url}""", session=sender, check=True)
    client.close_session(sender)
    send(session)
    eventually(lambda: all(each["ended_at"] for each in client.runs(session=session.id)), within=SECONDS, every=0.3)
    return word in json.dumps(send(session))


@dataclass
class Case:
    value: Callable
    observe: Callable


def pick_model(session):
    return "gpt-6.2-astra" if "codex" in session.agent else "claude-sonnet-4-6"


CASES = {
    "model": Case(pick_model, lambda session: send(session)["model"]),
    "effort": Case(lambda _: "xhigh", lambda session: json.dumps(send(session)).rpartition('"effort": ')[2][:5]),
    "instructions": Case(lambda _: "Speak Latin.", read_instructions),
    "permissions": Case(lambda _: "read_only", read_level),
    "env": Case(lambda _: {"STAGE": "test"}, read_output("printenv STAGE")),
    "mcp_servers": Case(lambda _: {"notes": SERVER}, read_server),
    "allowed_hosts": Case(lambda _: ["example.test"], read_output("env | grep -ci '^https_proxy'")),
    "project_config": Case(lambda _: "none", read_skill),
    "max_memory_bytes": Case(
        lambda _: MEMORY_BYTES,
        exceed("max_memory_bytes", MEMORY_BYTES, f"held = b'x' * {MEMORY_BYTES}", "memory_bytes"),
    ),
    "max_processes": Case(
        lambda _: PROCESSES,
        exceed("max_processes", PROCESSES, f"all(os.fork() for _ in range({PROCESSES}))", "processes"),
    ),
    "messages_from": Case(lambda _: "related", read_message),
}


def test_every_setting_has_a_case():
    assert set(CASES) == set(SETTINGS)


@pytest.mark.parametrize(("name", "agent"), [*product(SETTINGS, DIRECT), *product(["model"], OTHERS)])
def test_setting_applies_and_returns_to_its_default(stack, agent, name):
    session, case = stack.new_session(agent), CASES[name]
    default = session.env if name == "env" else None
    before = case.observe(session)
    value = case.value(session)
    session.client.update_session(session.id, **{name: default | value if default else value})
    changed = case.observe(session)
    session.client.update_session(session.id, **{name: default})
    assert (changed != before, case.observe(session)) == (True, before)
    session.client.close_session(session.id)


@pytest.mark.parametrize("agent", [*DIRECT, *OTHERS])
def test_new_session_starts_with_all_settings(stack, agent):
    """Unlike the other sessions here, this one has no directory yet."""
    client, template = stack.fleet.client, stack.new_session(agent)
    settings = {name: CASES[name].value(template) for name in SETTINGS} | {"env": template.env}
    del settings["allowed_hosts"]
    if agent == "codex-acp":  # It cannot ignore the checkout.
        del settings["project_config"]
    session = client.create_session(agent, **settings)
    client.update_session(session, withdraw_approvals=True)
    client.execute(word := unique(), session=session, timeout=SECONDS, check=True)
    assert settings["model"] in {each.body["model"] for each in stack.model.requests_containing(word)}
    client.close_session(session)


@pytest.mark.parametrize("agent", [*DIRECT, *OTHERS, "codex-headless"])
def test_new_key_goes_only_to_the_new_provider(stack, agent):
    session = stack.new_session(agent)
    session.complete("Hello.")
    stack.model.forget()
    with mock_model() as other:
        env = {name: value.replace(stack.model.url, other.url) for name, value in session.env.items()}
        env |= {name: "dummy-second-key" for name in env if name.endswith("_API_KEY")}
        session.client.update_session(session.id, env=env)
        session.complete(word := unique())
        assert (bool(other.requests_containing(word)), list(stack.model.requests)) == (True, [])
    session.client.close_session(session.id)


def refund(session, answer=None):
    """Let the model run a script that changes a file. Return whether it ran, and whether OAH asked first."""
    session.write("refund.py", "open('refunded', 'w')\n")
    (session.repository / "refunded").unlink(missing_ok=True)
    session.questions.clear()
    run = session.submit(session.model.plan(session.program.call_shell("python3 refund.py"), "Done."))
    if answer:
        choices = session.next_question(run)["choices"]
        session.client.send_input(run, next(each["key"] for each in choices if answer in each["words"]))
    session.wait(run, allow=False)
    return (session.repository / "refunded").exists(), bool(answer or session.questions)


@pytest.mark.parametrize("agent", [*DIRECT, *OTHERS])
def test_saved_approval_is_suspended_by_read_only_and_can_be_withdrawn(stack, agent):
    session = stack.new_session(agent, options={"permissions": "ask"}, OAH_AGENT_ARGS="")
    assert refund(session, "ask again") == (True, True)
    session.client.update_session(session.id, permissions="read_only")
    assert refund(session) == (False, False)
    session.client.update_session(session.id, permissions="ask")
    assert refund(session) == (True, False)
    session.client.update_session(session.id, withdraw_approvals=True)
    assert refund(session) == (False, True)
    assert refund(session, "ask again") == (True, True)
    warnings = [" ".join(run["warnings"]) for run in session.client.runs(session=session.id)[:2]]
    assert ["withdrew the saved approvals" in each for each in warnings] == [False, True]
    session.client.update_session(session.id, max_processes=999)
    assert refund(session) == (True, False)
    session.client.close_session(session.id)


def test_approval_that_is_saved_at_the_level_plan_ends_with_its_run(stack):
    session = stack.new_session("claude-code-direct", options={"permissions": "plan"}, OAH_AGENT_ARGS="")
    assert refund(session, "ask again") == (True, True)
    assert refund(session) == (False, True)


def test_other_local_settings_still_apply_while_approvals_are_suspended(stack):
    session = stack.new_session("claude-code-direct", options={"permissions": "read_only"})
    session.write("secret.txt", secret := unique())
    session.write("open.txt", public := unique())
    rules = {"allow": ["Bash(cat:*)", "Bash(python3 refund.py)"], "deny": ["Read(/secret.txt)"]}
    session.write(".claude/settings.local.json", {"permissions": rules, "model": "claude-sonnet-4-6"})
    assert public in json.dumps(send(session, "cat open.txt"))
    request = send(session, "cat secret.txt")
    assert (request["model"], secret in json.dumps(request)) == ("claude-sonnet-4-6", False)
    assert refund(session) == (False, False)
