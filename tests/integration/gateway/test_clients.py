"""Test the gateway with nats-py, and with nats.js when Node is available."""

import asyncio
from collections.abc import Coroutine
from datetime import timedelta
from pathlib import Path
from typing import Any

import nats
import pytest
from nats.aio.client import Client

from oah.core.model.access.workspace import DEFAULT_WORKSPACE, Scope
from oah.ports.store.messaging.mailboxes import OutgoingMessage
from oah.services.access import api_keys
from tests.support import eventually
from tests.support.harnesses import nats_clients
from tests.support.harnesses.gateway import Gateway, MakeGateway, subject


def _check(seen: dict[str, Any]) -> None:
    assert seen["echo"] == "hello!"
    assert seen["nobody"] is True
    assert seen["listed"] == ["critical", "urgent", "normal"]
    assert seen["receipt"] == {"msg_id": "4"}
    assert seen["read"][:3] == ["stored.critical", "stored.urgent", "stored"]
    assert (seen["ids"], seen["kind"]) == (["3", "2", "1", "4"], "test")
    assert seen["deleted"] == [True, False]
    assert seen["alive"] is True
    assert len([each for each in seen["errors"] if "permissions violation for subscription" in each]) >= 2
    assert seen["shared"] == 2


@pytest.mark.parametrize("client", ["nats-py", pytest.param("nats.js", marks=pytest.mark.system)])
def test_third_party_client_works(gateway: Gateway, client: str) -> None:
    _check(nats_clients.run(client, gateway.url))


@pytest.mark.parametrize("client", ["nats-py", pytest.param("nats.js", marks=pytest.mark.system)])
def test_with_tls_and_an_api_key(make_gateway: MakeGateway, client: str, certificate: tuple[Path, Path]) -> None:
    gateway = make_gateway(allow_anonymous=False, token="t", certificate=str(certificate[0]), key=str(certificate[1]))
    secret = api_keys.create(
        gateway.store.access, gateway.ids, name="k", workspace_id=DEFAULT_WORKSPACE, scopes=frozenset({Scope.RUN})
    ).secret
    url = gateway.url.replace("127.0.0.1", "localhost")
    _check(nats_clients.run(client, url, token=secret, ca=certificate[0]))


def run(work: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(work, 60))


def test_a_large_box_is_read_whole_and_in_order(gateway: Gateway) -> None:
    box = gateway.box()
    letter = [
        OutgoingMessage(workspace_id=gateway.rules.workspace, address=box, payload=b"%d" % n) for n in range(5_000)
    ]
    gateway.mailboxes.send(letter)

    async def work() -> None:
        client = await nats.connect(gateway.url)
        mails = await client.subscribe(subject(box))
        got = [await mails.next_msg(timeout=30) for _ in range(5_000)]
        assert [int(each.data) for each in got] == list(range(5_000))
        await client.close()

    run(work())


def test_drain_processes_received_messages(gateway: Gateway) -> None:
    box = gateway.box()

    async def work() -> None:
        client, got = await nats.connect(gateway.url), []
        enough = asyncio.Event()

        async def on_message(message: Any) -> None:
            got.append(message.headers["mq9-msg-id"])
            if len(got) >= 10:
                enough.set()

        for _ in range(50):
            await client.publish(subject(box), b"x")
        await client.flush(10)
        await client.subscribe(subject(box), cb=on_message)
        await enough.wait()
        await client.drain()
        assert got == [str(number) for number in range(1, len(got) + 1)]

    run(work())


def test_client_fails_over_and_replays_mailbox(make_gateway: MakeGateway) -> None:
    first, second = make_gateway(), make_gateway()
    box = first.box()

    async def work() -> None:
        back: asyncio.Event = asyncio.Event()
        seen: list[str] = []
        once, twice = asyncio.Event(), asyncio.Event()

        async def on_message(message: Any) -> None:
            seen.append(message.headers["mq9-msg-id"])
            once.set()
            if seen.count("1") == 2:
                twice.set()

        async def on_reconnect() -> None:
            back.set()

        client: Client = await nats.connect(
            [first.url, second.url],
            reconnected_cb=on_reconnect,
            reconnect_time_wait=0.05,
            dont_randomize=True,
            max_reconnect_attempts=-1,
        )
        await client.publish(subject(box), b"x")
        await client.subscribe(subject(box), cb=on_message)
        await once.wait()
        await asyncio.to_thread(first.group.stop, timedelta(seconds=2))
        await back.wait()
        await twice.wait()
        assert (await client.request(subject(box), b"y", timeout=10)).data == b'{"msg_id":"2"}'
        await client.close()

    run(work())


def test_group_redelivers_messages_of_lost_member(gateway: Gateway) -> None:
    box = gateway.box()

    async def work() -> None:
        clients = [await nats.connect(gateway.url, allow_reconnect=False) for _ in range(3)]
        got: list[dict[str, Any]] = [{} for _ in clients]
        news = asyncio.Event()

        def member(own: dict[str, Any]) -> Any:
            async def on_message(message: Any) -> None:
                own[message.headers["mq9-msg-id"]] = message
                news.set()

            return on_message

        for client, own in zip(clients, got, strict=True):
            await client.subscribe(subject(box), queue="w", cb=member(own))
            await client.flush(10)
        for _ in range(30):
            await clients[0].publish(subject(box), b"x")
        while sum(map(len, got)) < 30:
            await news.wait()
            news.clear()
        assert all(got)
        lost = set(got[2])
        clients[2]._transport._io_writer.transport.abort()
        while not lost <= set(got[0]) | set(got[1]):
            await news.wait()
            news.clear()
        for client in clients[:2]:
            await client.close()

    run(work())


@pytest.mark.system
def test_the_guides_javascript_worker_finishes_retries_and_terminates(gateway):
    guide = (Path(__file__).parents[3] / "docs/how-to/nats.md").read_text()
    box = gateway.box()
    payloads = (b"not JSON", b'{"order": "fails once"}', b'{"order": "plain"}')
    gateway.mailboxes.send(
        [OutgoingMessage(workspace_id=DEFAULT_WORKSPACE, address=box, payload=each) for each in payloads]
    )
    script = f"""
        import {{ connect }} from "@nats-io/transport-node";
        const url = "{gateway.url}", box = "{subject(box)}";
        let hasFailed = false;
        async function ship({{ order }}) {{
          if (order === "fails once" && !hasFailed) {{ hasFailed = true; throw new Error("later"); }}
          console.log(order);
        }}
    """
    with nats_clients.start_node(script + guide.split("```js\n")[1].split("```")[0]) as worker:
        try:
            line = gateway.line()
            eventually(lambda: line.ask(f"$mq9.AI.MAILBOX.LIST.{box}")["messages"] == [], within=60, every=0.2)
            assert [worker.stdout.readline() for _ in range(2)] == ["plain\n", "fails once\n"]
        finally:
            worker.kill()
