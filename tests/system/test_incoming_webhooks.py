"""Fire a schedule from a real Gitea, and through kills of the API."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import httpx
import pytest

from oah.testing.fleet import API
from tests.support import eventually
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(300)

TOKEN = "dummy-token-of-the-sender"


def create_schedule(fleet, **webhook):
    fleet.client.set_secret("HOOK", TOKEN)
    template = {"run": {"input": "Look"}, "session": {"agent": "claude-code-direct"}}
    schedule = fleet.client.create_schedule("in", "@webhook", webhook={"secret": "HOOK", **webhook}, **template)
    return fleet.url + schedule["webhook_path"]


def test_signed_issue_from_gitea_starts_a_conversation(start_fleet):
    fleet = start_fleet(workers=0, controller=False)
    address = create_schedule(fleet, key_from="issue.number if action=opened")
    with gitea_server() as gitea:
        repository = f"/repos/bot/{gitea.create({'a': b'a'}).name}"
        config = {"url": address, "content_type": "json", "secret": TOKEN}
        gitea.call("POST", f"{repository}/hooks", type="gitea", config=config, events=["issues"], active=True)
        gitea.call("POST", f"{repository}/issues", title="The shop is down")
        gitea.call("PATCH", f"{repository}/issues/1", state="closed")
        eventually(lambda: len(fleet.client.schedule_firings("in")) >= 2, within=120)
    assert {each["outcome"] for each in fleet.client.schedule_firings("in")} == {"submitted", "ignored"}
    assert [each["key"] for each in fleet.client.sessions()] == ["in/1"]


@pytest.mark.parametrize("database", ["sqlite", pytest.param("postgresql", marks=pytest.mark.release)])
def test_each_delivery_has_one_run_through_kills_of_the_api(database, start_fleet, request):
    stores = {"database_url": request.getfixturevalue("postgres_fresh_url")} if database == "postgresql" else {}
    fleet = start_fleet(workers=0, controller=False, env={"OAH_SECRETS_KEY": "dummy-" * 8}, **stores)
    address = create_schedule(fleet, key_from="key", max_per_hour=1_000)
    numbers, answers, stop = count(), [], threading.Event()

    def post(http, number):
        try:
            response = http.post(address, json={"key": number // 3, "number": number})
        except httpx.TransportError:
            return None
        return response.json() if response.status_code == 200 else None

    def send():
        """Retry each body until it gets a 200, as a sender does."""
        with httpx.Client(headers={"authorization": f"Bearer {TOKEN}"}, trust_env=False, timeout=60) as http:
            while not stop.is_set():
                number = next(numbers)
                answers.append(eventually(lambda number=number: post(http, number), within=120))

    with ThreadPoolExecutor(4) as pool:
        senders = [pool.submit(send) for _ in range(4)]
        try:
            for _ in range(3):
                wanted = len(answers) + 10
                eventually(lambda wanted=wanted: len(answers) >= wanted, within=120)
                fleet.kill(API, signal.SIGKILL)
                fleet.restart(API)
        finally:
            stop.set()
    for each in senders:
        each.result()

    history = fleet.client.schedule_firings("in")
    started = [each["run_id"] for each in history if each["outcome"] == "submitted"]
    assert sorted(started) == sorted(each["id"] for each in fleet.client.runs())
    assert len(started) == len(answers)
    assert {each["run_id"] for each in answers if each["outcome"] != "repeated"} <= set(started)
    assert len(fleet.client.sessions()) == len({number // 3 for number in range(len(answers))})
