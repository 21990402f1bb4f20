"""Test that a bulk action leaves alone an item that has changed since its selection."""

import json

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.errors import InvalidRequest
from oah.services.runs import cancel
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer


@pytest.fixture(params=["sqlite", "postgres"])
def api(request, tmp_path):
    broker = FakeServer().broker()
    with deploy(request.getfixturevalue(f"{request.param}_url"), broker, tmp_path) as made:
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
