"""Attach to a run that sleeps."""

from datetime import timedelta

import pytest

from oah.core.model.storage.artifact import recording_key
from oah.errors import NotFound
from oah.ports.store.runs.questions import NewQuestion
from tests.support.agents.scripted_agent import ASK


def test_viewer_of_a_sleeping_run_learns_why_and_waits_for_the_run(apis, monkeypatch):
    monkeypatch.setattr("oah.api.attach.viewer.NO_TERMINAL_TIMEOUT_LEASES", -1)
    client, questions = apis.client(), apis.store.questions
    session = client.create_session("shell")["id"]
    run = client.submit(session, "work")["id"]
    fence = apis.fence(apis.start(session))
    [asked] = questions.record_questions([NewQuestion(fence, "key", "?", {}, timedelta(days=1))])
    with pytest.raises(NotFound, match="no terminal at the moment"):
        client.screen(run_id=run)
    questions.record_sleep(fence, asked.number, "")
    with pytest.raises(NotFound, match="asleep") as caught:
        client.screen(run_id=run)
    assert caught.value.code == "no_terminal"
    with client.attach(run_id=run) as terminal:
        note = terminal.receive(timeout=60)
    assert (note.type, note.data) == ("waiting", {"status": "waiting_tool", "attempt": 1, "asleep": True})


def test_sleeping_run_shows_the_last_screen_of_its_recording(site):
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    site.resources.blobs.put(recording_key(run, 1), b'{"width": 20, "height": 2}\n[0, "o", "a\\r\\nb\\r\\nAllow?"]\n')
    screen = site.client.screen(run_id=run)
    assert (screen["lines"], screen["cols"], screen["alive"]) == (["b", "Allow?"], 20, False)
    assert (screen["worker_id"], site.client.screen(session_id=site.session)) == (site.worker.id, screen)
