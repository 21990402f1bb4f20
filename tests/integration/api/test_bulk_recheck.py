"""Test that a bulk action leaves alone an item that has changed since its selection."""

import json
from datetime import timedelta

import pytest
from click.testing import CliRunner

from oah.adapters.inprocess.jobs import InlineJobQueue
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.cli.main import oah
from oah.errors import InvalidRequest
from oah.ports.store.maintenance.dead_letters import DeadLetterKind, NewDeadLetter
from oah.services.maintenance import redrive, requeue
from oah.services.maintenance.jobs import TASK, RunJob
from oah.services.maintenance.redrive import DeadLetterAction, DeadLetterService
from oah.services.runs import cancel
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive


@pytest.fixture(params=["sqlite", "postgres"])
def api(request, tmp_path):
    broker = FakeServer().broker()
    with deploy(
        request.getfixturevalue(f"{request.param}_url"), broker, tmp_path, jobs=InlineJobQueue(SystemClock())
    ) as made:
        yield made
    broker.close()


def submit_runs(api, count):
    client = api.client()
    return [client.submit(client.create_session("shell")["id"], "work") for _ in range(count)]


def invoke(api, *arguments, answer):
    """Run a command, and call `answer` while it asks for confirmation."""
    env = {"OAH_API_URL": api.url, "OAH_API_KEY": api.secrets["admin"]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("click.confirm", lambda *_, **__: answer() or True)
        return CliRunner().invoke(oah, arguments, env=env)


def test_cancel_of_queued_runs_spares_a_run_that_starts_during_the_question(api):
    started, finished, queued = submit_runs(api, 3)

    def start_two():
        api.start(started["session_id"])
        api.work(finished["session_id"])

    result = invoke(api, "run", "cancel", "--status", "queued", "--force", "--json", answer=start_two)
    assert result.exit_code == 0, result.output
    assert {each["id"]: (each["status"], each["result"]) for each in json.loads(result.stdout)["items"]} == {
        started["id"]: ("running", "skipped"),
        finished["id"]: ("completed", "too_late"),
        queued["id"]: ("cancelled", "removed"),
    }
    assert api.client().run(started["id"])["cancel_requested_by"] is None


def test_cancel_by_filter_spares_a_run_that_starts_before_the_lock(api, monkeypatch):
    started, queued = submit_runs(api, 2)
    list_cancellable = cancel.list_cancellable

    def list_and_start(*arguments):
        selected = list_cancellable(*arguments)
        api.start(started["session_id"])
        return selected

    monkeypatch.setattr(cancel, "list_cancellable", list_and_start)
    results = {each["id"]: each["result"] for each in api.client().cancel_many(filter={"status": "queued"})}
    assert results == {started["id"]: "skipped", queued["id"]: "removed"}


def test_condition_needs_run_ids(api):
    with pytest.raises(InvalidRequest, match="only_if"):
        api.client().cancel_many(filter={"status": "queued"}, only_if={"pool": "gpu"})


@pytest.mark.parametrize("status", ["qeued", ["queued", 1]])
def test_unknown_status_is_refused_with_the_valid_ones(api, status):
    with pytest.raises(InvalidRequest, match=r"only_if\.status: .*one of queued, running"):
        api.client().cancel("run_1", only_if={"status": status})


def test_single_cancel_checks_its_condition(api):
    [run] = submit_runs(api, 1)
    api.start(run["session_id"])
    assert api.client().cancel(run, only_if={"status": "queued"})["result"] == "skipped"
    assert api.client().cancel(run, only_if={"status": "running"})["result"] == "signalled"


def perform_job(api, job, work):
    run_job = RunJob(api.store.jobs, {job["kind"]: work}, SystemClock(), SystemIds(), "here", timedelta(minutes=1))
    api.context.jobs.perform({TASK: run_job}, lambda: True)
    assert api.client().job(job["id"])["state"] == "completed"


def fail_runs(api, count):
    runs = submit_runs(api, count)
    for run in runs:
        api.work(run["session_id"], error="it_broke")
    return runs


def rerun(api, run, **outcome):
    api.client().requeue(run)
    api.work(run["session_id"], **outcome)


def test_requeue_job_skips_a_run_that_has_run_again_since_its_selection(api):
    completed, failed_again, unchanged = fail_runs(api, 3)
    job = api.client().requeue_many(filter={"error_code": "it_broke"})["job"]
    handler = requeue.RequeueJobHandler(api.store, api.broker, api.store.recovery.current_epoch)

    def handle_and_rerun(job, fence):
        is_done = handler(job, fence)
        if job.cursor != requeue.LISTED:
            rerun(api, completed)
            rerun(api, failed_again, error="it_broke")
        return is_done

    perform_job(api, job, handle_and_rerun)
    ended = api.client().job(job["id"])
    assert (ended["outcomes"], ended["done"], ended["failed"]) == ({"requeued": 1, "skipped": 2}, 3, 0)
    assert invoke(api, "job", "wait", job["id"], answer=None).exit_code == 1
    statuses = [api.client().run(each)["status"] for each in (completed, failed_again, unchanged)]
    assert statuses == ["completed", "failed", "queued"]


@pytest.mark.parametrize("dry_run", [False, True])
def test_requeue_of_listed_runs_skips_one_that_has_completed_since(api, dry_run):
    runs = fail_runs(api, 2)
    rerun(api, runs[0])
    result = api.client().requeue_many(runs, only_if={"status": "failed"}, dry_run=dry_run)
    assert [each["outcome"] for each in result["items"]] == ["skipped", "requeued"]
    assert api.client().run(runs[0])["status"] == "completed"


@pytest.mark.parametrize("is_job", [False, True])
@pytest.mark.parametrize("action", DeadLetterAction)
def test_dead_letter_that_fails_differently_after_its_selection_is_left_alone(api, monkeypatch, action, is_job):
    def add(code):
        fields = {"workspace_id": "default", "kind": DeadLetterKind.POISON, "subject": "key", "reason": "unreadable"}
        api.store.dead_letters.add_dead_letter(NewDeadLetter(id="dlq_1", code=code, **fields))

    find = DeadLetterService._find

    def find_and_change(*arguments):
        found = find(*arguments)
        add("second")
        return found

    add("first")
    monkeypatch.setattr(DeadLetterService, "_find", find_and_change)
    monkeypatch.setattr(redrive, "MAX_INLINE_DEAD_LETTERS", 0 if is_job else 1)
    result = getattr(api.client(), action.value)(code="first")
    if is_job:
        work = redrive.build_job_handler(api.store, api.broker, action, epoch=api.store.recovery.current_epoch)
        perform_job(api, result["job"], work)
        assert [each["outcome"] for each in api.client().job_items(result["job"]["id"])] == ["conflict"]
    else:
        assert "no longer matches" in result["items"][0]["error"]["message"]
    assert api.store.dead_letters.get_dead_letter("dlq_1", None).state == "dead"


@pytest.mark.parametrize("only_if", [None, {"status": "queued"}])
def test_dry_run_of_a_cancel_gives_the_results_of_the_cancel(api, only_if):
    client, runs = api.client(), submit_runs(api, 3)
    api.start(runs[0]["session_id"])
    api.work(runs[1]["session_id"])
    previewed = client.cancel_many(runs, only_if=only_if, force=True, dry_run=True)
    assert [(client.run(run)["cancel_requested_by"]) for run in runs] == [None] * 3
    results = [each["result"] for each in client.cancel_many(runs, only_if=only_if)]
    assert results == [each["result"] for each in previewed]
    assert results == ["skipped" if only_if else "signalled", "too_late", "removed"]


def test_dry_run_of_the_cancel_command_gives_each_runs_result(api):
    runs = submit_runs(api, 3)
    api.start(runs[0]["session_id"])
    api.work(runs[1]["session_id"])
    ids = [run["id"] for run in runs]
    preview = invoke(api, "run", "cancel", *ids, ids[0][-8:], "run_absent", "--dry-run", answer=None)
    assert [line.split()[2] for line in preview.stdout.splitlines()[1:]] == ["signalled", "too_late", "removed"]
    assert (preview.exit_code, "run_absent" in preview.stderr) == (3, True)
    assert "nothing was cancelled" in preview.stderr
    matching = invoke(api, "run", "cancel", "--status", "queued", "--dry-run", "--json", answer=None)
    assert [(each["status"], each["result"]) for each in json.loads(matching.stdout)["items"]] == [
        ("queued", "removed")
    ]

    env = {"OAH_API_URL": api.url, "OAH_API_KEY": api.client().create_key("viewer", scopes=["read"])["secret"]}
    read_only = CliRunner().invoke(oah, ["run", "cancel", ids[2], "--dry-run"], env=env)
    assert (read_only.exit_code, ids[2] in read_only.stdout, "no results" in read_only.stderr) == (0, True, True)
    assert [api.client().run(run)["cancel_requested_by"] for run in runs] == [None] * 3


def test_dry_run_of_a_filter_gives_each_sampled_runs_outcome(api):
    client, (closed, kept) = api.client(), submit_runs(api, 2)
    client.cancel_many([closed, kept])
    client.close_session(closed["session_id"])
    outcomes = {closed["id"]: "session_closed", kept["id"]: "requeued"}
    preview = client.requeue_many(filter={"status": "cancelled"}, dry_run=True)
    assert {each["id"]: each["outcome"] for each in preview["items"]} == outcomes
    table = invoke(api, "requeue", "--status", "cancelled", "--dry-run", answer=None).stdout
    assert all(outcome in line for line in table.splitlines() for run, outcome in outcomes.items() if run in line)


def test_filter_that_names_the_default_statuses_is_not_empty(api):
    assert api.client().requeue_many(filter={"status": ["failed", "timed_out"]}, dry_run=True)["total"] == 0
    with pytest.raises(InvalidRequest, match="the filter is empty"):
        api.client().requeue_many(filter={"workspace": "default"}, dry_run=True)
