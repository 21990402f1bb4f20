"""After rewinds and retention, a real program still has its first message, and can open its first attachment."""

import json
import re
from datetime import timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.client import KeyedSession
from oah.core.policy.maintenance.retention import RetentionKind
from tests.support.agents.conformance import SECONDS, unique
from tests.support.agents.real_agents import PROGRAMS, environment, program_of

pytestmark = pytest.mark.timeout(900)


def expire_runs(stack):
    store, age = open_store(f"sqlite:///{stack.fleet.data_dir}/oah.db"), timedelta(0)
    store.retention.prune(RetentionKind.EVENTS, age, after=None, limit=1000)
    store.retention.prune_runs(store.retention.find_prunable_runs(age, after=None, limit=1000).ids, age)
    store.close()


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
def test_first_attachments_open_after_two_rewinds(stack, agent):
    client, model = stack.fleet.client, stack.model
    env = environment(agent, model.url, stack.root / unique())
    del env["PATH"]
    ticket = KeyedSession(unique(), agent, update=True, permissions="all", env=env)

    def send(text, **options):
        return client.wait(client.submit(ticket, text, **options), timeout=SECONDS)

    first, small, large = unique(), unique(), unique()
    files = [f"{small}\n\0".encode(), f"{large}\n".encode() + b"x" * 3_000_000]
    assert send(f"/start {first}", attachments=files)["status"] == "completed"
    for _ in range(2):
        model.reject(word := unique())
        rejected = send(word)
        assert rejected["status"] == "failed"
        expire_runs(stack)
        client.fork_session(rejected["session_id"], rewind=True)
    model.forget()
    assert send("Are you there?")["status"] == "completed"
    known = json.dumps(max((each.body for each in model.requests), key=lambda body: len(json.dumps(body))))
    paths = sorted(set(re.findall(r"file://(/[^)]+/attachment-\d)\)", known)))
    assert (f"/start {first}" in known, len(paths)) == (True, 2)
    run = send(
        model.plan(PROGRAMS[program_of(agent)].call_shell(f"head -qn 1 {' '.join(paths)}", escalate=False), "Read.")
    )
    opened = json.dumps([each.body for each in model.requests])
    assert (small in opened, large in opened) == (True, True)
    client.close_session(run["session_id"])


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
def test_attachment_without_text_reaches_the_model(stack, agent):
    session, word = stack.new_session(agent), unique()
    session.complete("", attachments=[{"name": "note.txt", "data": word.encode()}])
    assert any(word in text and "no text" in text for text in (json.dumps(each.body) for each in stack.model.requests))
    session.client.close_session(session.id)
