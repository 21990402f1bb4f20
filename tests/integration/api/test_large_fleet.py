"""The worker list has pages and filters, and a question about one thing does not read the fleet."""

import pytest
from rich.console import Console

from oah.adapters.redis import recent_reports
from oah.cli.commands.start.top import render_dashboard
from oah.core.model.fleet.worker import WorkerState
from oah.errors import InvalidRequest, NotFound

NAMES = [f"w{number:02}" for number in range(70)]


@pytest.fixture
def fleet(api):
    """Register 70 workers. Every tenth is in the pool `gpu`, and every second is busy."""
    for number, name in reversed(list(enumerate(NAMES))):
        state = WorkerState.BUSY if number % 2 else WorkerState.IDLE
        api.report_worker(name=name, pool="default" if number % 10 else "gpu", host=f"host{number % 7}", state=state)
    return api


def test_pages_and_filters_select_each_worker_once(fleet):
    def read_pages(**parameters):
        page = http.get("/v1/workers", params=parameters).json()
        rest = read_pages(**parameters | {"cursor": page["next_cursor"]}) if page["next_cursor"] else []
        return [[each["name"] for each in page["items"]], *rest]

    with fleet.http() as http:
        assert read_pages() == read_pages(limit=1000) == [NAMES]
        assert read_pages(limit=35) == [NAMES[:35], NAMES[35:]]
        assert read_pages(pool="gpu", limit=4) == [NAMES[:40:10], NAMES[40::10]]
        assert read_pages(host="host0", state="busy") == [NAMES[7::14]]
        assert read_pages(pool="shell") == [[]]
        assert http.get("/v1/workers", params={"state": "asleep"}).status_code == 422


def test_one_worker_and_an_installed_agent_need_no_reading(fleet):
    client = fleet.client()
    dotted = fleet.report_worker(name="w01.east")
    fleet.broker.calls.clear()
    client.create_session("exec")
    assert [client.worker(each)["name"] for each in ("w01", "w01.east", dotted.id)] == ["w01", "w01.east", "w01.east"]
    with pytest.raises(NotFound):
        client.worker("w0")
    assert not {"list_workers", "list_recent_workers"} & set(fleet.broker.calls)


def test_unknown_agent_and_scaling_do_not_rely_on_the_shared_reading(fleet, monkeypatch):
    monkeypatch.setattr(recent_reports, "SECONDS_PER_WORKER", 3600)
    monkeypatch.setattr(recent_reports, "MAX_AGE_SECONDS", 3600)
    client = fleet.client()
    assert client.queue()["globalActiveWorkers"] == 70
    fleet.report_worker(name="new", profiles=("private",))
    assert client.queue()["globalActiveWorkers"] == 70
    assert client.create_session("private")["agent"] == "private"
    with pytest.raises(InvalidRequest, match="unknown agent"):
        client.create_session("missing")
    fleet.broker.calls.clear()
    with fleet.http() as http:
        http.get("/v1/pools/default/metric")
    assert "list_workers" in fleet.broker.calls


def test_runs_of_one_page_keep_their_own_wait_reasons(fleet):
    client = fleet.client()
    for agent in ("shell", "exec", "shell"):
        client.submit(client.create_session(agent), "true")
    assert [each["wait_reason"]["code"] for each in client.runs()] == ["no_leader", "no_worker", "no_leader"]


def test_top_summarizes_a_large_fleet_by_pool(fleet):
    console = Console(width=80)
    with console.capture() as screen:
        console.print(render_dashboard(fleet.client()))
    assert "gpu 7 0 oah worker list --pool gpu" in " ".join(screen.get().split())
    assert "w01" not in screen.get()
