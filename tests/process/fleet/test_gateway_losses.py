"""Test gateway crashes, graceful shutdown and port conflicts."""

import itertools
import os
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from oah.core.model.messaging.message import Priority
from oah.testing.fleet import GATEWAY, Fleet
from tests.support.harnesses.gateway import Message, RawNatsClient, subject
from tests.support.waiting import eventually

pytestmark = pytest.mark.process

TOTAL = 400
SUFFIXES = (b"", b".urgent", b".critical")


def dial(fleet: Fleet) -> RawNatsClient:
    """Connect once the gateway is listening."""
    assert fleet.plan.gateway_port is not None
    address = ("127.0.0.1", fleet.plan.gateway_port)

    def connected() -> RawNatsClient | None:
        try:
            return RawNatsClient(address).connect(headers=True)
        except ConnectionError, AssertionError:
            return None

    found = eventually(connected, within=60, every=0.1)
    assert found is not None
    return found


def ask_until_available(client, request):
    """Repeat a request while the gateway answers 503, as it does when SQLite stays locked by deliveries."""
    return eventually(lambda: (answer := client.ask(request)).get("code") != 503 and answer, within=30)


def test_gateway_kill_loses_no_messages(start_fleet: Callable[..., Fleet]) -> None:
    # No lease expires by itself, so a pause of the machine cannot cause a redelivery.
    fleet = start_fleet(workers=0, gateway=True, env={"OAH_MAIL__LEASE_SECONDS": "600"})
    line = dial(fleet)
    box = line.ask("$mq9.AI.MAILBOX.CREATE", {"ttl": 600})["mail_id"]
    line.say(
        b"".join(
            b"PUB %b%b 4\r\n%04d\r\n" % (subject(box).encode(), SUFFIXES[number % 3], number) for number in range(TOTAL)
        )
    )
    line.settle()
    member = dial(fleet)
    member.say(b"SUB %b workers 1\r\n" % subject(box).encode())
    delivered = [message.number for message in member.messages(60)]
    deleted, held = set(delivered[::2]), set(delivered[1::2])
    for number in deleted:
        assert ask_until_available(line, f"$mq9.AI.MAILBOX.DELETE.{box}.{number}") == {"deleted": True}
    fleet.kill(GATEWAY)
    line.close()
    member.close()
    with closing(sqlite3.connect(fleet.data_dir / "oah.db", timeout=30)) as database, database:
        database.execute("UPDATE group_leases SET until = 0")  # the killed gateway's leases expire
    fleet.restart(GATEWAY)

    left = set(range(1, TOTAL + 1)) - deleted
    reader = dial(fleet)
    reader.say(b"SUB %b 1\r\n" % subject(box, ".>").encode())
    seen = reader.messages(len(left))
    assert {each.number for each in seen} == left
    _in_order(seen)
    reader.settle()

    members = [dial(fleet) for _ in range(3)]
    for member in members:
        member.say(b"SUB %b workers 1\r\nSUB _done.%d 2\r\n" % (subject(box).encode(), id(member)))
    got: list[Message] = []
    eventually(lambda: got.extend(m for each in members for m in _received(each)) or len(got) >= len(left), within=30)
    assert sorted(each.number for each in got) == sorted(left), "a message was lost or delivered twice"
    started = next(each for each in delivered if each in held)
    assert [(each.number, each.headers["mq9-attempt"]) for each in got if "mq9-attempt" in each.headers] == [
        (started, "2")
    ]


def _received(member: RawNatsClient) -> list[Message]:
    """Return the messages received so far."""
    got = []
    member.say(b"PUB _done.%d 0\r\n\r\n" % id(member))
    while (message := member.message()).sid == "1":
        got.append(message)
    return got


def _in_order(seen: list[Message]) -> None:
    keys = [(-Priority[each.headers["mq9-priority"].upper()], each.number) for each in seen]
    assert all(before < after for before, after in itertools.pairwise(keys))


@pytest.mark.parametrize("restarts", [3, pytest.param(10, marks=pytest.mark.release)])
@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
def test_restarts_make_no_dead_letter_of_a_slow_members_messages(start_fleet, ending, restarts):
    env = {"OAH_MAIL__LEASE_SECONDS": "600", "OAH_MAIL__MAX_ATTEMPTS": str(restarts // 2 + 1)}
    fleet = start_fleet(workers=0, gateway=True, env=env)
    with closing(dial(fleet)) as line:
        box = line.ask("$mq9.AI.MAILBOX.CREATE", {"ttl": 600})["mail_id"]
        line.say(b"PUB %b 1\r\nx\r\n" % subject(box).encode() * 12)
        line.settle()
    deliveries = []
    for _ in range(restarts):  # The member is still at work on its first message, and answers none.
        with closing(dial(fleet)) as member:
            member.say(b"SUB %b workers 1\r\n" % subject(box).encode())
            deliveries.append(member.messages(1 if deliveries and ending is signal.SIGKILL else 12))
            fleet.kill(GATEWAY, ending)
        with closing(sqlite3.connect(fleet.data_dir / "oah.db", timeout=30)) as database, database:
            database.execute("UPDATE group_leases SET until = 0 WHERE holder IS NOT NULL")
        fleet.restart(GATEWAY)
    charged = {each.number for held in deliveries for each in held if "mq9-attempt" in each.headers}
    assert charged == (set() if ending is signal.SIGTERM else {1})
    with closing(dial(fleet)) as member:
        member.say(b"".join(b"PUB %b 4\r\n+ACK\r\n" % each.reply for each in deliveries[0]))
        eventually(lambda: ask_until_available(member, f"$mq9.AI.MAILBOX.LIST.{box}")["messages"] == [], within=30)
    assert fleet.client.dead_letters() == []


def test_graceful_shutdown_stores_sent_messages(start_fleet: Callable[..., Fleet]) -> None:
    fleet = start_fleet(workers=0, gateway=True)
    line = dial(fleet)
    box = line.ask("$mq9.AI.MAILBOX.CREATE", {"ttl": 600})["mail_id"]
    line.say(b"".join(b"PUB %b 1\r\nx\r\n" % subject(box).encode() for _ in range(200)) + b"PING\r\n")
    assert line.line() == b"PONG"
    fleet.kill(GATEWAY, signal.SIGTERM)
    last = line.line()
    assert b'"ldm":true' in last
    assert line.at_end()
    fleet.restart(GATEWAY)
    line = dial(fleet)
    assert len(line.ask(f"$mq9.AI.MAILBOX.LIST.{box}")["messages"]) == 200
    line.close()


@pytest.mark.parametrize("setting", ["OAH_GATEWAY_PORT", "OAH_GATEWAY__PROBE_PORT"])
def test_port_conflict_prints_one_line_error(short_tmp: Path, setting: str) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        env = {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}
        env |= {"OAH_REDIS_URL": "embedded://", "OAH_DATA_DIR": str(short_tmp / "d")}
        command = [sys.executable, "-c", "from oah.cli.main import gateway; gateway()"]
        port = str(taken.getsockname()[1])
        env |= {"OAH_GATEWAY_PORT": "0", "OAH_GATEWAY__PROBE_PORT": "0", setting: port}
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=env)
    assert done.returncode == 5
    assert f"cannot listen on 127.0.0.1:{port}" in done.stderr
    assert setting in done.stderr
    assert done.stderr.count("\n") == 1
