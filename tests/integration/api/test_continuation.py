"""Reopen a session, change its agent's options, and find it by its directory."""

from datetime import timedelta

import pytest

from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.changes.tasks import EXPIRED, note_expiry
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.services.changes.table import read_sessions
from oah.services.runs import sessions


def test_reopened_session_accepts_runs_and_closes_again(apis):
    client = apis.client()
    session = client.create_session("shell", cwd="/project")["id"]
    client.submit(client.create_session("shell", cwd="/project/other")["id"], "other")
    for _ in range(2):
        assert client.close_session(session, cancel=True)["state"] == "closed"
        with pytest.raises(NotFound):
            apis.client("foreigner").reopen_session(session)
        reopened = client.reopen_session(session)
        assert (reopened["state"], reopened["closed_at"]) == ("open", None)
        assert client.submit(session, "more")["id"] == client.runs(cwd="/project")[0]["id"]
    assert len(client.runs(cwd="/project")) == 2


def test_session_is_not_reopened_once_its_home_may_be_deleted(apis):
    client = apis.client()
    session = client.close_session(client.create_session("shell")["id"])["id"]
    stored = apis.store.sessions.get_session(session, None)
    with pytest.raises(Conflict) as caught:
        sessions.reopen(apis.store, stored, home_retention=timedelta(seconds=-60), by="test")
    assert caught.value.code == "session_expired"
    assert sessions.reopen(apis.store, stored, home_retention=timedelta(days=1), by="test").state == "open"


def test_list_marks_the_sessions_that_cannot_be_continued(apis):
    client = apis.client()
    session = client.close_session(client.create_session("shell")["id"])["id"]
    task = read_sessions(apis.store.tasks, [session])[session]
    week, closed_at = timedelta(days=7), task.work.session.closed_at
    cases = ((week, closed_at + week), (week, closed_at + week / 2), (None, closed_at + week))
    assert [note_expiry(task, *each).note for each in cases] == [EXPIRED, None, None]


def test_options_change_only_between_runs(apis):
    client = apis.client()
    session = client.create_session("shell", model="small", effort="low", instructions="Be brief.")["id"]
    changed = client.update_session(session, model="large", permissions="edit", effort=None)
    names = ("model", "permissions", "effort", "instructions")
    assert [changed.get(name) for name in names] == ["large", "edit", None, "Be brief."]
    client.submit(session, "work")
    apis.start(session)
    with pytest.raises(Conflict, match="would keep its permissions"):
        client.update_session(session, permissions="read_only", title="New")
    assert client.update_session(session, permissions="edit")["title"] is None


def test_unsupported_option_is_refused(apis):
    stored = apis.store.sessions.get_session(apis.client().create_session("shell")["id"], None)
    with pytest.raises(InvalidRequest, match="does not support model"):
        sessions.update(
            apis.store, None, stored, {"model": "x"}, rules=AdmissionRules(agent_options={"shell": ()}), by="test"
        )
