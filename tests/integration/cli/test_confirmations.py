"""A confirmed action touches only the items that its question showed, whatever happens before the answer."""

import ast
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

import oah.cli as cli_package
from oah.adapters.inprocess.jobs import InlineJobQueue
from oah.adapters.sql.maintenance import dry_runs
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.cli.main import oah
from oah.errors import Conflict, NotFound
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, NewDeadLetter
from oah.services.maintenance import requeue
from oah.services.maintenance.jobs import TASK, RunJob
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive


@pytest.fixture(params=["sqlite", "postgres"])
def api(request, tmp_path):
    broker, url = FakeServer().broker(), request.getfixturevalue(f"{request.param}_url")
    with deploy(url, broker, tmp_path, jobs=InlineJobQueue(SystemClock())) as made:
        yield made
    broker.close()


def perform_jobs(api):
    handler = requeue.RequeueJobHandler(api.store, api.broker, api.store.recovery.current_epoch)
    run_job = RunJob(api.store.jobs, {requeue.KIND: handler}, SystemClock(), SystemIds(), "here", timedelta(minutes=1))
    api.context.jobs.perform({TASK: run_job}, lambda: True)


@dataclass
class Items:
    """Adds items that a command's selection matches, and finds out whether the command has acted on one."""

    api: object

    @property
    def client(self):
        return self.api.client()

    def change(self, item):
        """Make a listed item ineligible, and return whether that is possible."""
        return False


class QueuedRuns(Items):
    def add(self):
        return self.client.submit(self.client.create_session("shell")["id"], "work")

    def change(self, run):
        self.api.start(run["session_id"])
        return True

    def is_touched(self, run):
        return self.client.run(run)["cancel_requested_at"] is not None or self.client.run(run)["status"] == "cancelled"


class FailedRuns(QueuedRuns):
    def add(self):
        run = super().add()
        self.api.work(run["session_id"], error="it_broke")
        return run

    def change(self, run):
        self.client.requeue(run)
        self.api.work(run["session_id"], error="it_broke")
        return True

    def is_touched(self, run):
        perform_jobs(self.api)
        return self.client.run(run)["status"] == "queued"


class Letters(FailedRuns):
    def add(self):
        run = super().add()
        fields = {"kind": DeadLetterKind.RUN, "subject": run["id"], "session_id": run["session_id"], "reason": "lost"}
        self.api.store.dead_letters.add_dead_letter(
            NewDeadLetter(id=f"dlq_{run['id']}", workspace_id="default", code="lost", **fields)
        )
        return run


class PurgedLetters(Letters):
    def is_touched(self, run):
        return run["id"] not in {each["subject"] for each in self.client.dead_letters()}


class Sessions(Items):
    def add(self):
        return self.client.create_session("shell", labels={"customer": "42"})["id"]

    def change(self, session):
        self.client.update_session(session, labels={"customer": "43"})
        return True

    def is_touched(self, session):
        return session not in {each["id"] for each in self.client.sessions()}


class Messages(Items):
    def add(self):
        self.client.create_mailbox("orders")
        return self.client.send_message("orders", "text")["id"]

    def is_touched(self, message):
        return message not in {each["id"] for each in self.client.messages("orders")}


CASES = {
    "failures/requeue.py:_confirm": [
        (FailedRuns, "requeue --error-code it_broke"),
        (FailedRuns, "requeue --status failed --direct"),
    ],
    "failures/dead_letters.py:_confirm": [
        (Letters, "dead-letter redrive --code lost"),
        (PurgedLetters, "dead-letter purge --code lost"),
    ],
    "work/run_control.py:_confirm": [(QueuedRuns, "run cancel --status queued")],
    "work/erase.py:_start_erasure": [(Sessions, "session erase --label customer=42")],
    "messaging/mailboxes.py:purge": [(Messages, "mailbox purge orders")],
}
ELSEWHERE = {
    "messaging/mailboxes.py:delete": "It deletes all or nothing, and has its own test here.",
    "work/named_changes.py:start": "It sends the names of the repositories that it has shown.",
    "work/named_changes.py:close": "It sends the names of the repositories that it has shown.",
    "work/sessions.py:_resume_without_files": "It resumes the sessions that it has listed, one by one.",
    "failures/batch_requeue.py:agree": "It requeues the runs that it has listed, by their IDs.",
    "work/run_undo.py:undo": "It reverts the patch that it has listed.",
    "admin/apply.py:apply": "It deletes the repositories that it has named, one by one.",
    "admin/blobs.py:_confirm_deletion": "It deletes the prefixes that it has surveyed.",
    "data/command.py:delete": "It names one directory, and refuses while a server uses it.",
}


def list_asking_functions(node):
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ClassDef):
            yield from list_asking_functions(child)
        elif isinstance(child, ast.FunctionDef):
            calls = (each.func for each in ast.walk(child) if isinstance(each, ast.Call))
            if any(isinstance(each, ast.Name) and each.id == "confirm" for each in calls):
                yield child.name


def test_every_question_is_classified():
    found = {
        f"{path.parent.name}/{path.name}:{name}"
        for path in Path(cli_package.__file__).parent.rglob("*.py")
        for name in list_asking_functions(ast.parse(path.read_text()))
    }
    assert found == {*CASES, *ELSEWHERE}


def invoke(api, command, meanwhile):
    env = {"OAH_API_URL": api.url, "OAH_API_KEY": api.secrets["admin"], "OAH_DATABASE_URL": api.store_url}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("click.confirm", lambda *_, **__: meanwhile() or True)
        return CliRunner().invoke(oah, command.split(), env=env)


@pytest.mark.parametrize(("kind", "command"), [case for cases in CASES.values() for case in cases])
def test_command_acts_only_on_the_unchanged_items_that_it_showed(api, kind, command):
    items = kind(api)
    shown, changing, spared = items.add(), items.add(), []

    def meanwhile():
        if items.change(changing):
            spared.append(changing)
        spared.append(items.add())

    result = invoke(api, command, meanwhile)
    assert items.is_touched(shown), result.output
    assert not any(map(items.is_touched, spared))
    assert "match now, and were left alone; repeat the command" in result.stderr

    invoke(api, f"{command} --yes", meanwhile)
    assert items.is_touched(spared[-1])


def test_erasure_that_leaves_a_new_session_is_partial(api):
    items = Sessions(api)
    items.add()
    result = invoke(api, "session erase --label customer=42", lambda: items.add() and None)
    erasure = api.client().erasure(result.stdout.split()[0])
    assert (result.exit_code, erasure["state"], erasure["unlisted"]) == (1, "partial", 1)


def test_mailbox_with_a_new_message_is_not_deleted(api):
    items = Messages(api)
    items.add()
    result = invoke(api, "mailbox delete orders", lambda: items.add() and None)
    assert (result.exit_code, "1 new messages" in result.stderr) == (4, True)
    assert len(api.client().messages("orders")) == 2
    assert invoke(api, "mailbox delete orders", lambda: None).stdout == "orders deleted\n"


def test_purge_deletes_a_delayed_message_that_it_has_counted(api):
    Messages(api).add()
    api.client().send_message("orders", "later", delay=3600)
    assert invoke(api, "mailbox purge orders", lambda: None).stdout == "2 message(s) deleted\n"
    assert api.client().mailbox("orders")["messages"] == 0


@pytest.mark.parametrize("batch_size", [100, 1], ids=["inline", "job"])
def test_repeated_confirmation_requeues_once(api, monkeypatch, batch_size):
    monkeypatch.setattr(requeue, "REQUEUE_BATCH_SIZE", batch_size)
    items, client = FailedRuns(api), api.client()
    failed, unfinished = items.add(), QueuedRuns(api).add()
    dry_run_id = client.requeue_many([failed, unfinished], dry_run=True)["dry_run_id"]
    api.work(unfinished["session_id"])
    client.requeue_many([failed, unfinished], dry_run_id=dry_run_id)
    assert (items.is_touched(failed), items.is_touched(unfinished)) == (True, False)
    api.work(failed["session_id"], error="it_broke")
    client.requeue_many([failed, unfinished], dry_run_id=dry_run_id)
    assert not items.is_touched(failed)


@pytest.mark.parametrize("start", ["repeat", "continue", "original"])
def test_single_requeue_needs_the_attempt_that_it_names(api, start):
    items = FailedRuns(api)
    run = items.add()
    [shown] = api.client().requeue_many([run], dry_run=True)["items"]
    items.change(run)
    with pytest.raises(Conflict, match="is number 2, not 1"):
        api.client().requeue(run, start=start, attempt=shown["attempt"])
    assert api.client().requeue(run, start=start, attempt=2)["status"] == "queued"


def test_dry_run_serves_only_its_action_until_it_expires(api, monkeypatch):
    client = api.client()
    Letters(api).add()
    dry_run_id = client.redrive(dry_run=True)["dry_run_id"]
    with pytest.raises(NotFound, match="nothing was changed"):
        client.purge(everything=True, dry_run_id=dry_run_id)
    with monkeypatch.context() as patch:
        patch.setattr(dry_runs, "_IS_EXPIRED", dry_runs.dry_runs.c.id == dry_run_id)
        client.redrive(dry_run=True)
    with pytest.raises(NotFound, match="nothing was changed"):
        client.redrive(dry_run_id=dry_run_id)
    assert [each["state"] for each in client.dead_letters()] == ["dead"]
