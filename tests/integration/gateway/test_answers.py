"""Queue groups with nats-py: JetStream's calls, outages, and members that crash or freeze."""

import asyncio
import json
import random
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path

import nats
import pytest
from psycopg.conninfo import conninfo_to_dict

from oah.ports.store.maintenance.dead_letters import DeadLetterFilter
from oah.services.messaging.mailboxes import MailRules
from tests.support.harnesses import group_member
from tests.support.harnesses.gateway import PATIENCE, MakeGateway, subject
from tests.support.harnesses.mail_driver import MINUTE, SECOND, MailDriver
from tests.support.servers.proxy import Proxy, WholeReplies
from tests.support.servers.servers_redis import FakeServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.expensive


def fill(gateway, box, *payloads):
    line = gateway.line()
    for payload in payloads:
        line.publish(subject(box), payload)
    line.settle()


def list_stored(gateway, box):
    return [int(each["msg_id"]) for each in gateway.line().ask(f"$mq9.AI.MAILBOX.LIST.{box}")["messages"]]


def list_letters(gateway):
    letters = gateway.store.dead_letters
    return [letters.get_dead_letter(each.id, None) for each in letters.list_dead_letters(DeadLetterFilter()).items]


@asynccontextmanager
async def join(gateway, box, group="workers"):
    """Yield a client and a function that returns its next message."""
    async with await nats.connect(gateway.url) as client:
        subscription = await client.subscribe(subject(box), queue=group)
        yield client, lambda: subscription.next_msg(PATIENCE)


async def reply(client, message, payload):
    return json.loads((await client.request(message.reply, payload, PATIENCE)).data)


@pytest.mark.journey
def test_deliveries_take_jetstreams_calls(gateways):
    gateway = gateways()
    box = gateway.box()
    fill(gateway, box, b"ack", b"sync", b"term", b"nak")

    async def work():
        async with join(gateway, box) as (client, receive):
            first = await receive()
            await first.in_progress()
            await first.ack()
            await client.flush()  # This PING overtakes the acknowledgement, which nats-py has only buffered.
            await client.flush()
            assert list_stored(gateway, box) == [2, 3, 4]
            assert json.loads((await (await receive()).ack_sync(PATIENCE)).data) == {"applied": True}
            await (await receive()).term()
            await (await receive()).nak()
            await (await receive()).nak(delay=0.2)
            last = await receive()
            assert (last.data, last.headers["mq9-attempt"]) == (b"nak", "3")
            assert (await reply(client, last, b"done"))["code"] == 400
            await last.ack_sync(PATIENCE)

    asyncio.run(work())
    assert list_stored(gateway, box) == []
    assert [(each.code, each.payload["seq"]) for each in list_letters(gateway)] == [("message_terminated", 3)]


def test_any_connection_can_acknowledge_but_an_old_lease_returns_nothing(gateway):
    box = gateway.box()
    fill(gateway, box, b"order")

    async def work():
        async with join(gateway, box) as (client, receive), join(gateway, box, "others") as (other, receive_other):
            await receive_other()
            old = await receive()
            await old.nak()
            new = await receive()
            for payload in (b"-NAK", b"+TERM", b"+WPI"):
                assert await reply(client, old, payload) == {"applied": False}
            assert [await reply(other, new, b"") for _ in range(2)] == [{"applied": True}, {"applied": False}]

    asyncio.run(work())
    assert list_stored(gateway, box) == [1]


def test_deadline_returns_the_message_of_a_handler_that_raised(gateways):
    gateway = gateways(ack_wait=SECOND / 10, mail=MailRules(max_attempts=2))
    box = gateway.box()
    fill(gateway, box, b"order")

    async def work():
        async with join(gateway, box) as (_, receive):
            assert [(await receive()).headers.get("mq9-attempt") for _ in range(2)] == [None, "2"]
            await asyncio.to_thread(eventually, lambda: list_letters(gateway), within=PATIENCE)

    asyncio.run(work())


def test_subscription_and_acknowledgement_outlast_a_database_outage(postgres_fresh_url):
    target = conninfo_to_dict(postgres_fresh_url)
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-px-"))
        sockets = (Path(each, ".s.PGSQL.5432") for each in (directory, target["host"]))
        proxy = stack.enter_context(closing(Proxy(*sockets, replies=WholeReplies).start()))
        gateway = MakeGateway(f"postgresql://postgres@/{target['dbname']}?host={directory}", FakeServer(), stack)()
        box = gateway.box()
        fill(gateway, box, b"order")
        worker, late, sender = (gateway.line(headers=True) for _ in range(3))
        worker.say(b"SUB %b workers 1\r\n" % subject(box).encode())
        message = worker.message()
        late.settle()
        proxy.cut()
        assert worker.ask(message.reply.decode())["code"] == 503
        late.say(b"SUB %b 1\r\n" % subject(box, ".urgent").encode())
        late.settle()
        proxy.heal()
        eventually(lambda: sender.ask(f"$mq9.AI.MAILBOX.LIST.{box}").get("messages") == [], within=PATIENCE)
        sender.ask(subject(box, ".urgent"), b"after")
        assert late.message().payload == b"after"


@pytest.mark.release
@pytest.mark.parametrize("seed", [1])
def test_two_groups_handle_every_harmless_message_while_members_crash_and_freeze(gateways, tmp_path, seed):
    chance, groups = random.Random(seed), ("billing", "shipping")
    gateway = gateways(lease=SECOND, mail=MailRules(lease=MINUTE))
    box = gateway.box()
    mail = MailDriver(gateway.store, gateways.store_url)
    for group in groups:  # A group that the mailbox does not know yet would miss the finished messages.
        mail.lease(gateway.mailboxes.mailbox(gateway.rules.workspace, box).id, group)
        (tmp_path / group).touch()
    harmless = [b"%d" % number for number in range(120)]
    payloads = [*harmless, b"harmful"]
    chance.shuffle(payloads)
    fill(gateway, box, *payloads)
    members, frozen = {}, []
    faults = {group: [signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM] for group in groups}
    due = {group: sorted(chance.sample(range(10, 100), 3)) for group in groups}

    def supervise():
        for group in groups:
            for name in ((group, 0), (group, 1)):
                if name not in members or members[name].poll() is not None:
                    words = [group_member.__file__, gateway.url, box, group, tmp_path / group]
                    members[name] = subprocess.Popen([sys.executable, "-P", *words])
            if due[group] and len((tmp_path / group).read_bytes().split()) >= due[group][0]:
                due[group].pop(0)
                victim, fault = (
                    members[group, chance.randrange(2)],
                    faults[group].pop(chance.randrange(len(faults[group]))),
                )
                victim.send_signal(fault)
                if fault is signal.SIGSTOP:
                    frozen.append((victim, gateway.clock.monotonic() + 3))
        for victim, until in frozen:
            if gateway.clock.monotonic() > until:
                victim.send_signal(signal.SIGCONT)
        return mail.rows("messages") == 0

    try:
        eventually(supervise, within=240, every=0.05)
    finally:
        for member in members.values():
            member.kill()
            member.wait()
    assert [set((tmp_path / group).read_bytes().split()) for group in groups] == [set(harmless)] * 2
    letters = sorted((each.payload["group"], each.payload["seq"]) for each in list_letters(gateway))
    assert letters == [(group, payloads.index(b"harmful") + 1) for group in groups]
