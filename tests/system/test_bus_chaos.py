"""Each bus request yields one run and one response despite crashes, duplicates and the loss of the broker's data."""

import os
import subprocess
import sys
from itertools import count

import pytest
from sqlalchemy import text

from oah.bus import Caller, Runtime
from oah.core.model.messaging.bus import delivery_stream, reply_stream
from oah.features.bus.doctor import RELAY_STREAMS
from tests.support.harnesses.bus import create_streams, open_engine, running_broker, send
from tests.support.harnesses.bus_chaos import STEPS
from tests.support.source import ROOT
from tests.support.waiting import eventually

FULL = bool(os.environ.get("OAH_TEST_FULL"))
CASES = [
    ("redis", "postgres_fresh_url"),
    ("nats", "sqlite_url"),
    ("rocketmq", "postgres_fresh_url"),
    ("redis", "sqlite_url"),
    ("nats", "postgres_fresh_url"),
]
RANDOM_ROUNDS = 15 if FULL else 3


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("kind", "database"), CASES if FULL else CASES[:3])
def test_exactly_once_under_faults(kind, database, request, start_fleet, tmp_path):
    url = request.getfixturevalue(database)
    application_url = url if url.startswith("postgres") else f"sqlite:///{tmp_path / 'app.db'}?timeout=60"
    fleet = start_fleet(api_with_workers=True, database_url=url, lease_seconds=30)
    steps, log = tmp_path / "steps", tmp_path / "log"
    steps.mkdir()
    with running_broker(kind, tmp_path) as broker, open_engine(application_url) as engine, log.open("w") as output:
        caller = Caller(engine, broker.url, key=fleet.key)
        caller.create_tables()
        create_streams(broker, *RELAY_STREAMS, reply_stream(caller.address), delivery_stream(caller.address))
        requests, numbers = [], count()

        def send_round():
            with engine.connect() as rolled_back:
                caller.send(rolled_back, route="r0", capability="noop", payload="rolled back")
            for index, capability in enumerate(["noop"] * 9 + ["echo"] * 3):
                requests.append(send(caller, engine, str(next(numbers)), route=f"r{index % 3}", capability=capability))

        def wait_for_responses():
            for each in requests:
                response = caller.wait(each.id, 240)
                assert response.status == "completed", f"{response}\n{log.read_text()[-3000:]}"

        # The broker loses the first round after the outbox recorded ACKED and before any relay has run.
        send_round()
        with caller:
            eventually(lambda: caller.status().outbox["ACKED"] == len(requests), within=60)
        broker.flush()
        with Runtime(engine, broker.url, key=fleet.key, handlers={"echo": str}) as runtime:
            eventually(lambda: runtime.status().outbox["ACKED"], within=60)

        # Each crash costs one lease period, so only the full run has the default lease.
        settings = {"URL": broker.url, "PORT": "0", **({} if FULL else {"LEASE_SECONDS": "1"})}
        env = fleet.plan.environment() | {f"OAH_BUS__{name}": value for name, value in settings.items()}
        env["OAH_API_KEY"] = fleet.key
        command = [sys.executable, "-m", "tests.support.harnesses.bus_chaos", tmp_path, application_url]
        with subprocess.Popen(command, cwd=ROOT, env=env, stdin=subprocess.PIPE, stderr=output, bufsize=0) as chaos:
            wait_for_responses()
            for _ in range(RANDOM_ROUNDS):
                send_round()
                chaos.stdin.write(b"k")
                caller.wait(requests[-12].id, 240)
                send_round()
                chaos.stdin.write(b"k")
                eventually(lambda: caller.trace(requests[-1].id)[0].state == "ACKED", within=240, every=0.05)
                broker.flush()
            wait_for_responses()
            eventually(lambda: fleet.client.bus_status()["undelivered"] == 0, within=240, every=0.2)
        with engine.begin() as connection:
            responses = caller.take_responses(connection)

    assert {path.name for path in steps.iterdir()} == STEPS
    assert "component failed" not in log.read_text()
    assert sorted(each.request_id for each in responses) == sorted(each.id for each in requests)
    by_request = {each.request_id: each for each in responses}
    assert all(by_request[each.id].output == each.payload for each in requests if each.capability == "echo")
    with open_engine(url) as engine, engine.connect() as connection:
        query = (
            "SELECT title, input, runs.id FROM runs JOIN sessions ON sessions.id = session_id ORDER BY title, position"
        )
        runs = connection.execute(text(query)).all()
    expected = [
        (each.route, each.payload, by_request[each.id].run_id) for each in requests if each.capability == "noop"
    ]
    assert runs == sorted(expected, key=lambda run: run[0])
    status = fleet.client.bus_status()
    assert (status["open_requests"], status["inbox"]["RECEIVED"], status["inbox"]["REJECTED"]) == (0, 0, 0)
    assert status["inbox"]["DUPLICATE_SUPPRESSED"] > len(requests)
