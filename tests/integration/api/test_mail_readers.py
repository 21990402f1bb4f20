"""Test mailbox subscriptions, long polling, leases and reader limits over HTTP."""

import json
import secrets
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any

import httpx
import pytest

from oah.api.streaming import mailbox_subscriptions as subscriptions
from oah.client import Client
from oah.errors import Conflict, InvalidRequest, LimitReached, NotFound, Unavailable
from oah.services.access.run_keys import run_key
from oah.services.messaging.mailboxes import MailRules
from tests.support import eventually
from tests.support.harnesses.api import Deployment
from tests.support.harnesses.mail_driver import MINUTE, MailDriver

pytestmark = pytest.mark.expensive


@pytest.fixture
def client(shared_api: Deployment) -> Client:
    return shared_api.client("runner")


@pytest.fixture
def box(client: Client) -> str:
    return str(client.create_mailbox()["address"])


class Reader:
    """Subscriber thread that records its messages and why it stopped."""

    def __init__(self, client: Client, address: str, **more: Any) -> None:
        self.got: list[dict[str, Any]] = []
        self.ended: BaseException | str | None = None
        self._thread = threading.Thread(target=self._read, args=(client, address, more), daemon=True)
        self._thread.start()

    def _read(self, client: Client, address: str, more: dict[str, Any]) -> None:
        try:
            for message in client.subscribe(address, timeout=240, **more):
                self.got.append(message)
            self.ended = "gone"
        except BaseException as error:
            self.ended = error

    @property
    def payloads(self) -> list[str]:
        return [message["payload"].decode() for message in self.got]

    def wait(self, count: int) -> list[str]:
        eventually(lambda: len(self.got) >= count or self.ended, description=f"{count} messages, got {self.payloads}")
        return self.payloads


@contextmanager
def stream(api: Deployment, address: str, key_name: str = "runner", **more: Any) -> Iterator[Iterator[str]]:
    """Yield the raw lines of a subscription."""
    with api.http(key_name) as http, http.stream("GET", f"/v1/mailboxes/{address}/subscribe", **more) as response:
        assert response.status_code == 200, response.read()
        assert response.headers["content-type"].startswith("text/event-stream")
        yield response.iter_lines()


def readers(api: Deployment) -> int:
    return sum(api.state.mailbox_notifier._readers.values())


def test_subscriber_gets_backlog_by_priority_then_live_messages(client: Client, box: str) -> None:
    for number, word in enumerate(["normal", "critical", "urgent", "normal"], 1):
        client.send_message(box, f"stored {number}", priority=word)
    first, second = Reader(client, box), Reader(client, box)
    stored = ["stored 2", "stored 3", "stored 1", "stored 4"]
    assert first.wait(4) == second.wait(4) == stored
    client.send_message(box, "live 1")
    first.wait(5)
    client.send_message(box, "live 2", priority="critical")
    assert first.wait(6) == second.wait(6) == [*stored, "live 1", "live 2"]
    late = Reader(client, box, priorities=["critical", "urgent"])
    assert late.wait(3) == ["stored 2", "live 2", "stored 3"]
    client.delete_mailbox(box)
    for reader in (first, second, late):
        eventually(lambda reader=reader: reader.ended)
        assert reader.ended == "gone"
    assert len(first.got) == 6


def test_stream_resumes_from_position(shared_api: Deployment, client: Client, box: str) -> None:
    for number in range(1, 7):
        client.send_message(box, str(number), priority="urgent" if number % 2 else "normal")
    whole = client.subscribe(box, timeout=20)
    got = [next(whole) for _ in range(4)]
    assert [one["payload"] for one in got] == [b"1", b"3", b"5", b"2"]
    rest = client.subscribe(box, after=got[1]["position"], timeout=20)
    assert [next(rest)["payload"] for _ in range(4)] == [b"5", b"2", b"4", b"6"]
    with stream(shared_api, box, headers={"last-event-id": got[3]["position"]}) as lines:
        ids = [line for line in (next(lines) for _ in range(8)) if line.startswith("id:")]
    assert ids[0] != f"id: {got[3]['position']}"
    for wrong in ("5", "a.b.c.d", "x.1.2.-3", "x.1.2", "x." + "9" * 40 + ".1.1"):
        with shared_api.http("runner") as http:
            answer = http.get(f"/v1/mailboxes/{box}/subscribe", headers={"last-event-id": wrong})
            assert (answer.status_code, answer.json()["code"]) == (400, "invalid_request"), wrong


def test_stale_position_skips_nothing_in_recreated_mailbox(client: Client) -> None:
    name = f"again.{secrets.token_hex(4)}"
    client.create_mailbox(name)
    for number in range(5):
        client.send_message(name, f"old {number}")
    old = list(zip(range(5), client.subscribe(name, timeout=20), strict=False))[-1][1]["position"]
    client.delete_mailbox(name)
    client.create_mailbox(name)
    client.send_message(name, "new")
    assert next(client.subscribe(name, after=old, timeout=20))["payload"] == b"new"


def test_concurrent_sends_cause_no_gaps_or_duplicates(apis: Deployment) -> None:
    """Readers connect and reconnect during the transition from stored to live messages."""
    client = apis.client("runner")
    box = client.create_mailbox()["address"]
    words = ["normal", "urgent", "critical"]
    with ThreadPoolExecutor(6) as pool:
        sending = [
            pool.submit(client.send_message, box, f"{word} {number}", priority=word)
            for number in range(60)
            for word in words
        ]
        early = Reader(client, box)
        part: list[dict[str, Any]] = []
        for message in client.subscribe(box, timeout=240):
            part.append(message)
            if len(part) == 40:
                break
        resumed = Reader(client, box, after=part[-1]["position"])
        for sent in sending:
            sent.result()
    everything = {f"{word} {number}" for number in range(60) for word in words}
    early.wait(180)
    resumed.wait(140)
    assert sorted(early.payloads) == sorted(everything)
    both = [one["payload"].decode() for one in part] + resumed.payloads
    assert sorted(both) == sorted(everything)
    for got in (early.got, part + resumed.got):
        for word in words:
            seqs = [one["seq"] for one in got if one["priority"] == word]
            assert seqs == sorted(seqs)


def test_subscriber_receives_messages_from_other_processes(apis: Deployment) -> None:
    """Messages arrive through a notification, or by polling if the notification is lost."""
    client = apis.client("runner")
    mailbox = client.create_mailbox()
    reader = Reader(client, mailbox["address"])
    eventually(lambda: readers(apis) == 1)
    from oah.services.messaging.mailboxes import MailboxService

    elsewhere = MailboxService(apis.store, apis.broker, apis.ids, MailRules(), apis.context.telemetry)
    from oah.ports.store.messaging.mailboxes import OutgoingMessage

    def send(payload: bytes) -> None:
        elsewhere.send(
            [OutgoingMessage(workspace_id=mailbox["workspace_id"], address=mailbox["address"], payload=payload)]
        )

    send(b"with a hint")
    assert reader.wait(1) == ["with a hint"]
    apis.broker.broken.add("publish_mailbox_hints")
    with suppress(Unavailable):
        send(b"without")
    assert reader.wait(2) == ["with a hint", "without"]


def test_idle_stream_sends_keepalives_until_mailbox_expires(shared_api: Deployment, client: Client) -> None:
    box = client.create_mailbox(ttl=MINUTE)["address"]
    with stream(shared_api, box, params={"keep_alive": 1}) as lines:
        assert ": keep-alive" in lines
        MailDriver(shared_api.store, shared_api.store_url).pass_time(MINUTE)
        seen = list(lines)
    at = seen.index("event: gone")
    assert json.loads(seen[at + 1].removeprefix("data: "))["address"] == box
    assert seen[-2:] == [seen[at + 1], ""]
    eventually(lambda: readers(shared_api) == 0)
    with pytest.raises(NotFound):
        next(client.subscribe(box, timeout=5))


def test_expired_messages_are_not_sent(client: Client, box: str) -> None:
    client.send_message(box, "short", ttl=0.2)
    client.send_message(box, "long")
    eventually(lambda: len(client.messages(box)) == 1, within=5)
    assert next(client.subscribe(box, timeout=10))["payload"] == b"long"


def test_critical_message_overtakes_slow_reader_backlog(shared_api: Deployment, client: Client, box: str) -> None:
    """A backlog larger than the socket buffers stays in SQL, where a critical message can overtake it."""
    for number in range(20):
        client.send_message(box, f"{number:02}" + "x" * 900_000)
    with stream(shared_api, box) as lines:
        eventually(lambda: readers(shared_api) == 1)
        eventually(lambda: next(lines).startswith("id:"))
        client.send_message(box, "now", priority="critical")
        time_over = time.monotonic() + subscriptions.STALE_AFTER_CHANGE_SECONDS
        eventually(lambda: time.monotonic() > time_over)
        order = []
        for line in lines:
            if line.startswith("data: "):
                order.append(json.loads(line.removeprefix("data: "))["payload"][:3])
            if len(order) == 21:
                break
    assert sorted(order) == sorted([*(f"{number:02}x" for number in range(20)), "now"])
    assert order.index("now") < 20
    eventually(lambda: readers(shared_api) == 0)


def test_readers_per_key_are_limited(
    shared_api: Deployment, client: Client, box: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oah.api.dependencies.mailbox_access.MAX_READERS_PER_KEY", 1)
    with stream(shared_api, box):
        eventually(lambda: readers(shared_api) == 1)
        with shared_api.http("runner") as http:
            second = http.get(f"/v1/mailboxes/{box}/subscribe")
            assert (second.status_code, second.json()["code"]) == (429, "too_many_readers"), second.text
            waiting = http.post(f"/v1/mailboxes/{box}/receive", json={"wait_seconds": 5})
            assert (waiting.status_code, waiting.json()["code"]) == (429, "too_many_readers")
            assert http.post(f"/v1/mailboxes/{box}/receive", json={}).status_code == 200
    eventually(lambda: readers(shared_api) == 0)


# Receiving


def test_messages_are_shared_out_in_a_group_and_each_group_gets_all(client: Client, box: str) -> None:
    for number, word in enumerate(["normal", "critical", "urgent"], 1):
        client.send_message(box, str(number), priority=word)
    first, second = client.receive_messages(box, limit=2), client.receive_messages(box, limit=5)
    assert [one["payload"] for one in first] == [b"2", b"3"]
    assert [one["payload"] for one in second] == [b"1"]
    assert [one["attempt"] for one in [*first, *second]] == [1, 1, 1]
    assert client.receive_messages(box) == []
    assert len(client.receive_messages(box, group="others", limit=10)) == 3
    assert len({one["lease_id"] for one in [*first, *second]}) == 3
    assert client.ack_message(first[0]["lease_id"])["settled"] == "ack"
    client.nack_message(first[1]["lease_id"])
    [again] = client.receive_messages(box, limit=5)
    assert (again["payload"], again["attempt"]) == (b"3", 2)


def test_ended_lease_cannot_be_settled(client: Client, box: str) -> None:
    client.send_message(box, "x")
    [leased] = client.receive_messages(box)
    client.nack_message(leased["lease_id"])
    [again] = client.receive_messages(box)
    for settle in (client.ack_message, client.nack_message):
        with pytest.raises((Conflict, NotFound)) as caught:
            settle(leased["lease_id"])
        assert caught.value.code in ("lease_over", "lease_not_found")
    client.ack_message(again["lease_id"])
    with pytest.raises((Conflict, NotFound)):
        client.ack_message(again["lease_id"])
    for nonsense in ("none", "x" * 200, "a.b", "%00"):
        with pytest.raises(NotFound):
            client.ack_message(nonsense)


def test_deleting_leased_message_ends_lease(client: Client, box: str) -> None:
    seq = client.send_message(box, "x")["seq"]
    [leased] = client.receive_messages(box)
    assert client.delete_message(box, seq) is True
    with pytest.raises((Conflict, NotFound)):
        client.ack_message(leased["lease_id"])
    assert client.receive_messages(box) == []


def test_lease_expires_unless_extended(apis: Deployment) -> None:
    apis.context.mailboxes.rules = MailRules(lease=3 * MINUTE, max_attempts=3)
    client, mail = apis.client("runner"), MailDriver(apis.store, apis.store_url)
    box = client.create_mailbox()["address"]
    client.send_message(box, "kept")
    [leased] = client.receive_messages(box, holder="me")
    client.send_message(box, "lost")
    [lost] = client.receive_messages(box)
    assert lost["payload"] == b"lost"

    mail.pass_time(2 * MINUTE)
    assert client.extend_leases("me") == 1
    assert client.extend_leases("nobody") == 0
    mail.pass_time(2 * MINUTE)
    apis.store.message_expiry.sweep_mailboxes()
    [again] = client.receive_messages(box, limit=2)
    assert (again["payload"], again["attempt"]) == (b"lost", 2)
    with pytest.raises((Conflict, NotFound)):
        client.ack_message(lost["lease_id"])
    client.ack_message(leased["lease_id"])


def test_a_receive_waits_without_a_thread(shared_api: Deployment, client: Client, box: str) -> None:
    """The API stays responsive with more long polls than request threads."""
    count = 45
    with (
        ThreadPoolExecutor(count) as pool,
        httpx.Client(
            base_url=shared_api.url,
            headers={"authorization": f"Bearer {shared_api.secrets['runner']}"},
            timeout=40,
            limits=httpx.Limits(max_connections=count + 5),
        ) as http,
    ):
        path = f"/v1/mailboxes/{box}/receive"
        waiting = [pool.submit(http.post, path, json={"wait_seconds": 30}) for _ in range(count)]
        eventually(lambda: readers(shared_api) == count, within=20)
        assert client.messages(box) == []
        for number in range(count):
            client.send_message(box, str(number))
        got = [one.result(30).json()["items"] for one in waiting]
    assert sorted(int(item["payload"]) for items in got for item in items) == list(range(count))
    assert readers(shared_api) == 0


def test_receive_returns_empty_on_timeout(client: Client, box: str) -> None:
    begun = time.monotonic()
    assert client.receive_messages(box, wait=0.4) == []
    assert time.monotonic() - begun >= 0.4


def test_waiting_receive_fails_when_mailbox_is_deleted(shared_api: Deployment, client: Client, box: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.receive_messages, box, wait=20)
        eventually(lambda: readers(shared_api) == 1)
        client.delete_mailbox(box)
        with pytest.raises(NotFound):
            waiting.result(20)


@pytest.mark.journey
def test_disconnected_receiver_gets_no_lease(shared_api: Deployment, client: Client, box: str) -> None:
    body = json.dumps({"wait_seconds": 30})
    head = f"POST /v1/mailboxes/{box}/receive HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n"
    head += f"authorization: Bearer {shared_api.secrets['runner']}\r\ncontent-length: {len(body)}\r\n"
    with socket.create_connection(("127.0.0.1", shared_api.server.port)) as connection:
        connection.sendall(f"{head}\r\n{body}".encode())
        eventually(lambda: readers(shared_api) == 1, description="the receive waits")
    eventually(lambda: readers(shared_api) == 0, within=7, description="the hung-up receive ends before its wait does")
    client.send_message(box, "x")
    [leased] = client.receive_messages(box)
    assert leased["attempt"] == 1


def test_nack_wakes_waiting_receiver(shared_api: Deployment, client: Client, box: str) -> None:
    client.send_message(box, "x")
    [leased] = client.receive_messages(box)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.receive_messages, box, wait=15)
        eventually(lambda: readers(shared_api) == 1)
        client.nack_message(leased["lease_id"])
        [again] = waiting.result(60)
    assert again["attempt"] == 2


def test_a_payload_and_its_lease_as_plain_bytes(shared_api: Deployment, client: Client, box: str) -> None:
    client.send_message(box, bytes(range(256)))
    with shared_api.http("runner") as http:
        http.headers["accept"] = "application/octet-stream"
        path = f"/v1/mailboxes/{box}/receive"
        answer = http.post(path, json={})
        assert (answer.status_code, answer.content) == (200, bytes(range(256)))
        assert (answer.headers["oah-seq"], answer.headers["oah-attempt"]) == ("1", "1")
        assert http.post(path, json={}).status_code == 204
        assert http.post(path, json={"limit": 2}).status_code == 400
        assert http.post(f"/v1/mailboxes/leases/{answer.headers['oah-lease-id']}/ack").status_code == 200


@pytest.mark.parametrize(
    "body",
    [
        {"limit": 0},
        {"limit": 101},
        {"wait_seconds": 61},
        {"wait_seconds": -1},
        {"group": ""},
        {"group": "a\0b"},
        {"holder": "x" * 65},
        {"priorities": ["highest"]},
        {"typo": 1},
    ],
)
def test_invalid_receive_is_rejected(shared_api: Deployment, box: str, body: dict[str, Any]) -> None:
    with shared_api.http("runner") as http:
        answer = http.post(f"/v1/mailboxes/{box}/receive", json=body)
    assert answer.status_code in (400, 422), answer.text


def test_receive_filters_by_priority(client: Client, box: str, shared_api: Deployment) -> None:
    client.send_message(box, "n")
    client.send_message(box, "c", priority="critical")
    with shared_api.http("runner") as http:
        body = {"priorities": ["normal", "urgent"], "limit": 5}
        [got] = http.post(f"/v1/mailboxes/{box}/receive", json=body).json()["items"]
    assert got["payload"] == "n"


# Run keys


def test_stream_ends_when_key_is_revoked(shared_api: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.api.streaming.mailbox_subscriptions.ACCESS_CHECK_SECONDS", 0.0)
    monkeypatch.setattr("oah.api.auth.KEY_CACHE_SECONDS", 0.0)
    client = shared_api.client()
    box = client.create_mailbox()["address"]
    client.send_message(box, b"one")
    made = client.create_key("short", workspace="default", scopes=["read"])
    path, headers = f"/v1/mailboxes/{box}/subscribe", {"authorization": f"Bearer {made['secret']}"}
    with (
        shared_api.http(None) as http,
        http.stream("GET", path, params={"keep_alive": 1}, headers=headers, timeout=10) as response,
    ):
        assert response.status_code == 200
        lines = response.iter_lines()
        assert "event: message" in [next(lines) for _ in range(6)]
        client.revoke_key(made["id"])
        assert len(list(islice(lines, 60))) < 60, "the keep-alives have ended"


def test_a_stream_of_an_agent_ends_with_its_attempt(shared_api: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "ACCESS_CHECK_SECONDS", 0.0)
    with shared_api.http() as http:
        session = http.post("/v1/sessions", json={"agent": "shell"}).json()["id"]
        http.post(f"/v1/sessions/{session}/runs", json={"input": "x"})
    started = shared_api.start(session)
    with Client(shared_api.url, run_key(shared_api.fence(started)), retries=0) as agent:
        box = agent.create_mailbox()["address"]
        reader = Reader(agent, box)
        eventually(lambda: readers(shared_api) == 1)
        agent.send_message(box, "before")
        reader.wait(1)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(agent.receive_messages, agent.create_mailbox()["address"], wait=20)
            eventually(lambda: readers(shared_api) == 2)
            shared_api.settle(started)
            shared_api.client().send_message(box, "after")
            eventually(lambda: reader.ended)
            with pytest.raises(Exception, match="attempt has ended"):
                waiting.result(20)
    assert reader.payloads == ["before"]
    assert getattr(reader.ended, "code", None) == "unauthorized"


def test_run_key_has_separate_reader_limit(shared_api: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.api.dependencies.mailbox_access.MAX_READERS_PER_RUN", 0)
    with shared_api.http() as http:
        session = http.post("/v1/sessions", json={"agent": "shell"}).json()["id"]
        http.post(f"/v1/sessions/{session}/runs", json={"input": "x"})
    started = shared_api.start(session)
    with Client(shared_api.url, run_key(shared_api.fence(started)), retries=0) as agent:
        box = agent.create_mailbox()["address"]
        with pytest.raises(LimitReached):
            next(agent.subscribe(box, timeout=5))
    shared_api.settle(started)


def test_streams_end_when_api_drains(api: Deployment) -> None:
    client = api.client("runner")
    box = client.create_mailbox()["address"]
    with stream(api, box) as lines:
        eventually(lambda: readers(api) == 1)
        api.state.drain()
        assert "event: gone" not in list(lines)
    with api.http("runner") as http:
        assert http.get(f"/v1/mailboxes/{box}/subscribe").status_code == 503


def test_subscriber_reconnects_after_store_outage(api: Deployment) -> None:
    client = api.client("runner")
    box = client.create_mailbox()["address"]
    reader = Reader(client, box)
    eventually(lambda: readers(api) == 1)
    client.send_message(box, "1")
    reader.wait(1)
    api.store.broken.add("read_messages")
    client.send_message(box, "2")
    eventually(lambda: readers(api) == 0)
    api.store.broken.discard("read_messages")
    assert reader.wait(2) == ["1", "2"]


def test_subscribe_rejects_unknown_priority(client: Client, box: str) -> None:
    with pytest.raises(InvalidRequest):
        next(client.subscribe(box, priorities=["highest"], timeout=5))
