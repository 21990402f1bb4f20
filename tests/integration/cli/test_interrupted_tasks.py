"""The state of tasks that their private server no longer serves, and the runs that count as typed."""

import os
import subprocess
from types import SimpleNamespace

import pytest

from oah.cli.commands.start import execute
from oah.cli.commands.start.exec_options import ExecOptions
from oah.cli.commands.work.run_steps import _by_run_or_session
from oah.cli.server_access.connection import Connection
from oah.cli.tasks.interrupted_tasks import list_tasks
from oah.runtime.exec_records import ExecRecords

pytestmark = pytest.mark.parametrize("shared_api", ["sqlite"], indirect=True)


@pytest.mark.parametrize(
    ("is_served", "question", "state"),
    [(True, None, "queued"), (False, None, "stopped"), (False, "Deploy?", "needs_answer")],
)
def test_task_needs_the_user_unless_it_is_served(shared_api, is_served, question, state):
    client = shared_api.client()
    run = client.submit(client.create_session("shell"), "x")
    started = shared_api.start(run["session_id"])
    if question:
        client.begin_wait(run, question)
    shared_api.store.attempts.release([shared_api.fence(started)])
    connection = Connection(url=shared_api.url, open_client=lambda *_: client)
    connection.use_private_server(shared_api.url, pytest.fail, lambda _: is_served)
    task = list_tasks(connection, limit=1)[0]["task"]
    assert (task["state"], task["needs_user"], task["question"]) == (state, not is_served, question)
    if question:
        found = []
        _by_run_or_session(connection, run["session_id"], lambda name: found.append(client.run(name)["id"]))
        assert found == [run["id"]]


@pytest.mark.parametrize(
    ("in_terminal", "leads_session", "parent", "is_typed"),
    [
        (True, False, "other", True),
        (True, True, "other", True),  # as with `ssh -t`
        (True, True, "hidden", True),  # as with `docker exec -it`
        (True, True, "python", False),
        (False, False, "other", False),
    ],
)
def test_only_a_run_from_a_person_counts_as_typed(
    shared_api, tmp_path, monkeypatch, in_terminal, leads_session, parent, is_typed
):
    client, records = shared_api.client(), ExecRecords(tmp_path)
    server = SimpleNamespace(client=client, mark_typed=records.mark_typed)
    session = client.create_session("shell")["id"]
    records.mark_attended(session)
    with subprocess.Popen("cat", stdin=subprocess.PIPE) as other:
        monkeypatch.setattr("os.getsid", lambda _: os.getpid() if leads_session else 0)
        monkeypatch.setattr("os.getppid", lambda: {"other": other.pid, "hidden": 0, "python": os.getpid()}[parent])
        run = execute._submit(server, session, "x", {}, ExecOptions(is_typed=in_terminal))
    runs = (run, client.submit(session, "y"))
    assert [records.is_attended(session, each["id"]) for each in runs] == [is_typed, False]


def test_attended_session_is_recognized_across_an_upgrade_and_a_rollback(shared_api, tmp_path):
    records = ExecRecords(tmp_path)
    records.mark_attended("ses_new")
    (tmp_path / "exec-sessions/ses_old.attended").touch()
    assert records.is_attended("ses_old", "run_1")
    assert (tmp_path / "exec-sessions/ses_new.attended").exists()
