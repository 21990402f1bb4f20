"""The helper processes of an idle worker without root use no CPU."""

import psutil

from tests.support import eventually
from tests.support.harnesses.privileges import ORDINARY_USER, starter


def test_helpers_of_an_idle_worker_sleep(start_fleet):
    fleet = start_fleet(api_with_workers=True, lease_seconds=30, ready_within=120, starter=starter(ORDINARY_USER))
    client = fleet.client
    run = client.submit(client.create_session("shell")["id"], "true")
    assert client.wait(run, timeout=120)["status"] == "completed"

    helpers = psutil.Process(client.workers()[0]["pid"]).children(recursive=True)
    eventually(lambda: {each.status() for each in helpers} == {psutil.STATUS_SLEEPING}, within=30)
