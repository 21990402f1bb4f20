"""mq9's published clients work unchanged, and their priorities move no other client's messages."""

import asyncio
import subprocess

import pytest
from robustmq.mq9 import Client

from tests.support.agents.real_agents import install
from tests.support.harnesses.gateway import subject

WAIT = 60
LANGCHAIN_PROGRAM = """
import sys
from langchain_mq9 import Mq9Toolkit

tools = {tool.name: tool.invoke for tool in Mq9Toolkit(server=sys.argv[1]).get_tools()}
mailbox = {"mail_id": tools["create_mailbox"]({})}
for priority in ("low", "high"):
    tools["send_message"]({**mailbox, "content": "hello", "priority": priority})
print(tools["list_messages"](mailbox))
tools["delete_message"]({**mailbox, "msg_id": "2"})
# This tool listens for only half a second.
print(next(text for _ in range(100) if (text := tools["get_messages"](mailbox)).startswith("Found")))
"""


def connect(gateway):
    return Client(gateway.url, request_timeout=WAIT)


async def receive(client, address, count, **options):
    arrived = asyncio.Queue()
    subscription = await client.subscribe(address, arrived.put, **options)
    messages = [await asyncio.wait_for(arrived.get(), WAIT) for _ in range(count)]
    await subscription.unsubscribe()
    return [(message.priority.value, message.payload) for message in messages]


def test_sdk_sends_lists_filters_and_deletes_every_priority(gateway):
    async def scenario():
        async with connect(gateway) as client:
            address = (await client.create(ttl=3600)).mail_id
            sent = [("low", b"1"), ("normal", b"2"), ("high", b"3"), ("low", b"4")]
            for priority, payload in sent:
                await client.send(address, payload, priority=priority)

            assert await receive(client, address, 4) == [sent[2], sent[0], sent[1], sent[3]]
            for priority in ("high", "normal", "low"):
                expected = [message for message in sent if message[0] == priority]
                assert await receive(client, address, len(expected), priority=priority) == expected
            listed = await client.list(address)
            assert [each.priority.value for each in listed] == ["high", "low", "normal", "low"]
            await client.delete(address, listed[0].msg_id)
            assert await client.list(address) == listed[1:]

    asyncio.run(scenario())


@pytest.mark.system
@pytest.mark.timeout(900)
def test_langchain_tools_store_what_they_report_as_sent(gateway):
    command = [install("langchain-mq9") / "python", "-c", LANGCHAIN_PROGRAM, gateway.url]
    output = subprocess.check_output(command, env={}, text=True)
    assert "msg_id=2  priority=high" in output
    assert "[1] priority=low  content=hello" in output


@pytest.mark.parametrize("word", ["high", "low"])
def test_mailbox_whose_name_ends_in_a_priority_keeps_its_messages(gateway, word):
    short, full = (gateway.box(address=name, public=True) for name in (f"jobs-{word}", f"jobs-{word}.{word}"))
    line = gateway.line(headers=True)
    assert line.ask(subject(full), b"hello") == {"msg_id": "1"}
    assert line.ask(f"$mq9.AI.MAILBOX.LIST.{short}")["messages"] == []
    line.say(f"SUB {subject(full)} 1\r\n".encode())
    assert line.message().headers["mq9-priority"] == "normal"


@pytest.mark.parametrize("target", ["MAILBOX.MSG.absent.high", "MAILBOX.MSG.{}.high.normal", "MSG.SEND.{}.high"])
def test_other_subjects_with_these_words_are_still_refused(gateway, target):
    assert gateway.line().ask(f"$mq9.AI.{target.format(gateway.box())}", b"hello")["code"] == 404


@pytest.mark.parametrize(("mode", "after_reconnect"), [("explicit", {b"first", b"second"}), ("mq9", {b"second"})])
def test_mode_decides_whether_a_workers_job_returns(make_gateway, mode, after_reconnect):
    gateway = make_gateway(ack_mode=mode)
    address = gateway.box()

    async def work(payload, count):
        async with connect(gateway) as client:
            await client.send(address, payload, priority="high")
            return {payload for _, payload in await receive(client, address, count, queue_group="workers")}

    assert asyncio.run(work(b"first", 1)) == {b"first"}
    assert asyncio.run(work(b"second", len(after_reconnect))) == after_reconnect


@pytest.mark.parametrize(("mode", "unsettled"), [("explicit", {1, 2, 4, 5}), ("mq9", {1, 4})])
def test_ack_covers_at_most_the_earlier_messages_of_its_fetch(make_gateway, mode, unsettled):
    gateway = make_gateway(ack_mode=mode)
    address = gateway.box()
    other, line = gateway.line(), gateway.line()

    def fetch(member):
        return [each["msg_id"] for each in member.ask(f"$mq9.AI.MSG.FETCH.{address}", {"group_name": "g"})["messages"]]

    def acknowledge(number):
        return line.ask(f"$mq9.AI.MSG.ACK.{address}", {"group_name": "g", "msg_id": number})

    line.ask(subject(address), b"job")
    assert fetch(other) == [1]
    for suffix in ("", "", "", ".urgent"):
        line.ask(subject(address, suffix), b"job")
    assert fetch(line) == [5, 2, 3, 4]

    assert acknowledge(3) == {"error": ""}
    for holder in list(gateway.hub.mail.holders):
        gateway.mailboxes.leave(holder)
    assert set(fetch(line)) == unsettled
    assert acknowledge(2) == {"error": ""}
