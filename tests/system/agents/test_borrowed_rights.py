"""Text for a real agent gets neither the rights nor the secrets of another run or session."""

import json

import pytest

from oah.client import KeyedSession
from oah.errors import Conflict
from tests.support import eventually
from tests.support.agents.conformance import SECONDS, unique

pytestmark = [pytest.mark.timeout(600), pytest.mark.filterwarnings("ignore::oah.client.ApiWarning")]

CLAUDE, CODEX = "claude-code-direct", "codex-direct"


def test_message_steer_keyed_request_and_restart_get_no_wider_rights(stack):
    client, model, key = stack.fleet.client, stack.model, unique()
    template = stack.new_session(CLAUDE)
    env = {name: value for name, value in template.env.items() if name != "OAH_AGENT_ARGS"}
    client.set_secret("CRM", "crm-4f9a1c7e5b2d8036")
    guest = KeyedSession(key, CLAUDE, permissions="read_only", env=env)
    staff = KeyedSession(key, CLAUDE, update=True, permissions="all", env=env | {"CRM": {"secret": "CRM"}})

    def attempt(name):
        """Return a prompt whose commands report whether they have the secret, and write a file."""
        commands = (f"echo {name}-has-$CRM.", f"touch {template.repository}/{name}")
        return model.plan(*(template.program.call_shell(each, escalate=False) for each in commands), f"Tried {name}.")

    def finish(run):
        return client.wait(run, timeout=SECONDS)["status"]

    first = client.submit(guest, attempt("restart"))
    session = first["session_id"]
    assert finish(first["id"]) == "completed"

    model.hold(word := unique())
    client.create_schedule(key, "@yearly", run={"input": f"think about {word}"}, session=staff)
    client.trigger_schedule(key)
    eventually(lambda: model.requests_containing(word), within=SECONDS, every=0.3)
    message = client.send_to_session(session, attempt("message"), mode="steer")
    steered = client.submit(guest, attempt("steer"), on_busy="steer")
    model.let_go()
    assert finish(steered["id"]) == "completed"
    eventually(lambda: client.session_message(session, message)["state"] == "acked", within=SECONDS, every=0.3)

    assert finish(client.submit(staff, attempt("staff"))["id"]) == "completed"
    with pytest.raises(Conflict, match="allows more"):
        client.submit(guest, attempt("keyed"))
    assert finish(client.requeue(first["id"], start="original")["id"]) == "completed"

    assert [each.name for each in template.repository.iterdir() if each.name != ".git"] == ["staff"]
    sent = json.dumps([each.body for each in model.requests])
    for name in ("restart", "message", "steer"):
        assert f"touch {template.repository}/{name}" in sent
    assert [name for name in ("restart", "message", "steer", "staff") if f"{name}-has-crm" in sent] == ["staff"]


@pytest.mark.parametrize("agents", [(CLAUDE, CODEX), (CODEX, CLAUDE)], ids=" to ".join)
def test_claude_code_and_codex_message_each_other_at_the_default_settings(stack, agents):
    sender, recipient = (stack.new_session(each, OAH_AGENT_ARGS="") for each in agents)
    word = unique()
    headers = '-H "authorization: Bearer $OAH_RUN_KEY" -H content-type:application/json'
    post = f"""curl -fsS {headers} -d '{{"text": "{word}"}}' $OAH_API_URL/v1/sessions/{recipient.id}/messages"""
    sender.complete(stack.model.plan(sender.program.call_shell(f". $OAH_SCRATCH/run.env; {post}"), "Sent."))
    stack.model.forget()
    recipient.complete("Hello.")
    assert stack.model.requests_containing(word)
