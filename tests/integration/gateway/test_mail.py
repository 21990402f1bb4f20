"""Test NATS mailbox ordering, backlog replay, expiry and the newer mq9 verbs."""

import base64
import json
import time
from datetime import timedelta
from itertools import pairwise

import pytest

from oah.core.model.messaging.message import Message, Priority
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.ports.store.messaging.mailboxes import OutgoingMessage
from oah.services.messaging.mailboxes import MailboxService, MailRules
from tests.support.harnesses.gateway import Gateway, MakeGateway, RawNatsClient, subject
from tests.support.harnesses.mail_driver import MINUTE, MailDriver
from tests.support.waiting import eventually

pytestmark = pytest.mark.expensive

LIST = "$mq9.AI.MAILBOX.LIST."
DELETE = "$mq9.AI.MAILBOX.DELETE."
CREATE = "$mq9.AI.MAILBOX.CREATE"


def read(line: RawNatsClient, name: str, sid: int = 1, queue: str = "") -> None:
    line.say(b"SUB %b %b %d\r\n" % (name.encode(), queue.encode(), sid))


def numbers(gateway: Gateway, line: RawNatsClient, box: str) -> list[int]:
    return [int(each["msg_id"]) for each in line.ask(LIST + box)["messages"]]


def test_create_private_public_and_existing_mailboxes(gateways: MakeGateway) -> None:
    line = gateways().line()
    first, second = line.ask(CREATE, {"ttl": 60}), line.ask(CREATE, b"")
    assert first["mail_id"] != second["mail_id"]
    assert len(first["mail_id"]) >= 2 + 32
    assert "error" not in first
    named = line.ask(CREATE, {"ttl": 60, "public": True, "name": "task.queue", "desc": "work"})
    assert named == {"mail_id": "task.queue", "mail_address": "task.queue", "is_new": True}
    assert line.ask(CREATE, {"ttl": 9, "name": "task.queue"})["is_new"] is False
    for body in ({"public": True}, {"name": "a.urgent"}, {"name": "A"}, {"name": "a..b"}, {"ttl": -1}, {"ttl": "x"}):
        assert line.ask(CREATE, body)["code"] == 400
    assert line.ask(CREATE, b"[]")["error"]


def test_backlog_arrives_by_priority_before_live_messages(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, sender, box = gateway.line(headers=True), gateway.line(), gateway.box()
    for suffix in ("", ".urgent", ".critical", "", ".urgent", ".normal"):
        sender.publish(subject(box, suffix), suffix.encode())
    sender.settle()
    assert numbers(gateway, line, box) == [3, 2, 5, 1, 4, 6]
    for sid, form in enumerate((box, box + ".*", box + ".>"), start=1):
        read(line, subject(form), sid)
        got = line.messages(6)
        assert [each.number for each in got] == [3, 2, 5, 1, 4, 6]
        assert [each.subject for each in got] == [
            *(subject(box, ".critical"), subject(box, ".urgent"), subject(box, ".urgent")),
            *(subject(box), subject(box), subject(box)),
        ]
        assert got[0].headers["mq9-priority"] == "critical"
        assert got[0].headers["mq9-time"].endswith("Z")
        assert got[0].reply is None
        line.say(b"UNSUB %d\r\n" % sid)
    read(line, subject(box, ".urgent"), 7)
    assert [each.number for each in line.messages(2)] == [2, 5]
    sender.publish(subject(box, ".urgent"), b"live")
    sender.publish(subject(box), b"not for it")
    assert line.message().payload == b"live"
    line.settle()


def test_backlog_to_live_transition_has_no_gaps_or_duplicates(gateways: MakeGateway) -> None:
    gateway = gateways()
    box, sender, readers = gateway.box(), gateway.line(), [gateway.line(headers=True) for _ in range(3)]
    words = [b"", b".urgent", b".critical"]
    for number in range(300):
        sender.say(b"PUB %b%b 3\r\n%03d\r\n" % (subject(box).encode(), words[number % 3], number))
        if number % 100 == 50:
            read(readers[number // 100], subject(box))
    for reader in readers:
        got = reader.messages(300)
        assert sorted(each.payload for each in got) == [b"%03d" % number for number in range(300)]
        for priority in Priority:
            own = [each.number for each in got if each.headers["mq9-priority"] == priority.label]
            assert own == sorted(own)
        reader.settle()


def test_a_critical_message_overtakes_what_has_not_been_sent(make_gateway: MakeGateway) -> None:
    gateway = make_gateway()
    box, sender, reader = gateway.box(), gateway.line(), gateway.dial(receive_buffer=16_384).connect(headers=True)
    for _ in range(400):
        sender.publish(subject(box), b"x" * 16_384)
    sender.settle()
    read(reader, subject(box))
    assert reader.message().number == 1
    sender.publish(subject(box, ".critical"), b"now")
    sender.settle()
    got = reader.messages(400)
    at = next(at for at, each in enumerate(got) if each.payload == b"now")
    assert at < 200, f"{at} messages came before it"
    assert [each.number for each in got if each.payload != b"now"] == list(range(2, 401))


def test_reader_gets_messages_from_a_slow_store(gateway, monkeypatch):
    read_messages, delays = MailboxService.read_messages, []

    def read_slowly(*arguments, **options):
        delays.append(5)
        return read_messages(*arguments, **options)

    monkeypatch.setattr(MailboxService, "read_messages", read_slowly)
    monkeypatch.setattr(AsyncMailboxService, "now", lambda _: time.monotonic() + sum(delays))
    line, sender, box = gateway.line(headers=True), gateway.line(), gateway.box()
    for body in (b"one", b"two"):
        sender.publish(subject(box), body)
    sender.settle()
    read(line, subject(box))
    assert [each.number for each in line.messages(2)] == [1, 2]


def test_list_returns_paginated_metadata(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, box = gateway.line(), gateway.box()
    gateway.mailboxes.send([OutgoingMessage(workspace_id=gateway.rules.workspace, address=box, payload=b"x")] * 2_500)
    whole = line.ask(LIST + box)
    assert len(whole["messages"]) == 2_500
    assert set(whole) == {"mail_id", "messages"}
    assert set(whole["messages"][0]) == {"msg_id", "priority", "ts"}
    assert isinstance(whole["messages"][0]["msg_id"], str)
    seen, cursor = [], None
    while True:
        page = line.ask(LIST + box, {"limit": 1_000} | ({"cursor": cursor} if cursor else {}))
        seen += page["messages"]
        cursor = page.get("next_cursor")
        if cursor is None:
            break
    assert seen == whole["messages"]


def test_delete_says_whether_something_was_deleted(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, box, other = gateway.line(headers=True), gateway.box(), gateway.box(address="task.queue", public=True)
    for name in (box, box, other):
        line.publish(subject(name), b"x")
    line.settle()
    assert line.ask(DELETE + box + ".1") == {"deleted": True}
    assert line.ask(DELETE + box + ".1") == {"deleted": False}
    assert line.ask(DELETE + box + ".99") == {"deleted": False}
    assert line.ask(DELETE + other + ".1") == {"deleted": True}
    assert line.ask(DELETE + box + ".x")["code"] == 400
    assert line.ask(DELETE + "nobody.1")["code"] == 404
    assert line.ask(f"$mq9.AI.MSG.DELETE.{box}.2") == {"error": "", "deleted": True}
    read(line, subject(box))
    line.settle()


def test_receipts_and_refusals(gateways: MakeGateway) -> None:
    line = gateways().line(headers=True)
    box = line.ask(CREATE)["mail_id"]
    assert line.ask(subject(box), b"a") == {"msg_id": "1"}
    assert line.ask(f"$mq9.AI.MSG.SEND.{box}", b"b") == {"error": "", "msg_id": 2}
    for wrong, code in (("nobody", 404), ("*", 403), ("A", 400)):
        assert line.ask(subject(wrong), b"x")["code"] == code
    assert line.ask("$mq9.AI.NOPE", b"x")["code"] == 400
    line.publish(subject("nobody"), b"x")
    assert line.line() == b"-ERR 'Permissions Violation for Publish to \"$mq9.AI.MAILBOX.MSG.nobody\"'"
    line.settle()


def test_sender_headers_are_forwarded_and_applied(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, box = gateway.line(headers=True), gateway.box()
    line.publish(subject(box), b"1", X_Own="kept", mq9_msg_id="99", mq9_priority="critical", Nats_Msg_Id="once")
    line.publish(subject(box), b"2", Nats_Msg_Id="once")
    line.publish(f"$mq9.AI.MSG.SEND.{box}", b"much later", mq9_delay="600")
    line.publish(f"$mq9.AI.MSG.SEND.{box}", b"lasting", mq9_ttl="900")
    line.publish(f"$mq9.AI.MSG.SEND.{box}", b"late", mq9_delay="0.4")
    line.publish(f"$mq9.AI.MSG.SEND.{box}", b"wrong", mq9_ttl="x")
    assert b"Permissions Violation for Publish" in line.line()
    read(line, subject(box))
    first = line.message()
    assert first.headers | {"mq9-time": ""} == {
        "mq9-msg-id": "1",
        "mq9-priority": "critical",
        "mq9-time": "",
        "X-Own": "kept",
        "Nats-Msg-Id": "once",
    }
    assert [each.payload for each in line.messages(2)] == [b"lasting", b"late"]


def test_message_expiry_is_consistent(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, box = gateway.line(headers=True), gateway.box()
    sent_at = time.monotonic()
    line.publish(subject(box), b"short", mq9_ttl="1")
    line.settle()
    assert len(line.ask(LIST + box)["messages"]) == 1 or time.monotonic() - sent_at > 1
    taken_at = time.monotonic()

    def over() -> bool:
        asked_at = time.monotonic()
        listed = bool(line.ask(LIST + box)["messages"])
        assert not listed or asked_at - taken_at < 2
        return not listed

    eventually(over, every=0.1)
    assert time.monotonic() - sent_at > 0.9
    read(line, subject(box))
    line.settle()
    assert line.ask(DELETE + box + ".1") == {"deleted": False}


@pytest.mark.journey
def test_mailbox_expiry_notifies_readers(gateways: MakeGateway) -> None:
    gateway = gateways()
    line, reader, member = gateway.line(), gateway.line(headers=True), gateway.line()
    assert line.ask(CREATE, {"ttl": 600, "name": "short.lived"})["is_new"]
    name = subject("short.lived")
    line.publish(name, b"of the first")
    line.settle()
    read(reader, name)
    read(member, name, queue="w")
    assert reader.message().payload == member.message().payload == b"of the first"
    MailDriver(gateway.store, gateways.store_url).pass_time(10 * MINUTE)
    assert reader.line() == b"-ERR 'Permissions Violation for Subscription to \"%b\"'" % name.encode()
    assert member.line() == b'-ERR \'Permissions Violation for Subscription to "%b" using queue "w"\'' % name.encode()
    assert line.ask(name, b"too late")["code"] in (404, 410)
    assert line.ask(LIST + "short.lived")["code"] in (404, 410)
    read(reader, name)
    assert b"Permissions Violation" in reader.line()
    assert line.ask(CREATE, {"ttl": 60, "name": "short.lived"})["is_new"]
    read(reader, name)
    line.publish(name, b"of the second")
    got = reader.message()
    assert (got.payload, got.number) == (b"of the second", 2)


def test_reply_shaped_payload_is_unchanged(gateway: Gateway) -> None:
    line, box = gateway.line(headers=True), gateway.box()
    payload = json.dumps({"msg_id": 99, "error": "x", "payload": "eA=="}).encode()
    line.publish(subject(box), payload)
    read(line, subject(box))
    assert line.message().payload == payload


def test_auto_unsubscribe_counts_backlog(gateway: Gateway) -> None:
    line, box = gateway.line(headers=True), gateway.box()
    for _ in range(5):
        line.publish(subject(box), b"x")
    line.settle()
    line.say(b"SUB %b 1\r\nUNSUB 1 3\r\n" % subject(box).encode())
    assert [each.number for each in line.messages(3)] == [1, 2, 3]
    line.publish(subject(box), b"more")
    line.settle()


def test_a_reply_may_be_a_mailbox(gateway: Gateway) -> None:
    line, box, receipts = gateway.line(headers=True), gateway.box(), gateway.box()
    read(line, subject(receipts, ".urgent"))
    line.say(b"PUB %b %b 1\r\nx\r\n" % (subject(box).encode(), subject(receipts, ".urgent").encode()))
    assert json.loads(line.message().payload) == {"msg_id": "1"}


def test_a_full_mailbox_refuses_the_newest(gateways: MakeGateway) -> None:
    gateway = gateways(mail=MailRules(max_messages=3))
    line, box = gateway.line(), gateway.box()
    for _ in range(3):
        line.publish(subject(box), b"kept")
    assert line.ask(subject(box), b"one too many")["code"] == 429
    assert numbers(gateway, line, box) == [1, 2, 3]


# Newer mq9 verbs


def fetch(line: RawNatsClient, box: str, wait: int = 0, **body: object) -> list[dict[str, object]]:
    config = {"num_msgs": body.pop("num_msgs", 100), "max_wait_ms": wait}
    answer = line.ask(f"$mq9.AI.MSG.FETCH.{box}", {"config": config, **body})
    assert answer["error"] == "", answer
    found: list[dict[str, object]] = answer["messages"]
    return found


@pytest.mark.release
def test_fetch_and_ack_of_each_message(gateways: MakeGateway) -> None:
    gateway = gateways(lease=timedelta(seconds=5))
    line, other, box = gateway.line(headers=True), gateway.line(), gateway.box()
    for suffix in ("", ".critical", ""):
        line.publish(subject(box, suffix), b"\xff" + suffix.encode())
    line.settle()
    got = fetch(line, box, group_name="g", deliver="earliest", num_msgs=2)
    assert [each["msg_id"] for each in got] == [2, 1]
    assert base64.b64decode(str(got[0]["payload"])) == b"\xff.critical"
    assert [each["msg_id"] for each in fetch(other, box, group_name="g")] == [3]
    assert fetch(other, box, group_name="g") == []
    ack = f"$mq9.AI.MSG.ACK.{box}"
    assert line.ask(ack, {"group_name": "g", "msg_id": 2}) == {"error": ""}
    assert line.ask(ack, {"group_name": "g", "msg_id": 2})["code"] == 404
    other.close()
    # Acknowledging 2 affects neither 1 nor 3. Message 3 returns after lease expiry, while 1 stays leased.
    again = eventually(lambda: fetch(line, box, group_name="g"), within=20)
    assert [(each["msg_id"], each["attempt"]) for each in again] == [(3, 2)]
    assert [each["msg_id"] for each in fetch(line, box, group_name="another")] == [1, 3]


def test_fetch_waits_for_something_to_come(gateway: Gateway) -> None:
    waiting, sender, box = gateway.line(), gateway.line(), gateway.box()
    begun = time.monotonic()
    assert fetch(waiting, box, wait=300, group_name="g") == []
    assert time.monotonic() - begun >= 0.3
    inbox = b"_INBOX.fetch.1"
    body = json.dumps({"group_name": "g", "config": {"max_wait_ms": 20_000}}).encode()
    waiting.say(b"SUB %b 1\r\nPUB $mq9.AI.MSG.FETCH.%b %b %d\r\n%b\r\n" % (inbox, box.encode(), inbox, len(body), body))
    sender.publish(subject(box), b"there")
    assert json.loads(waiting.message().payload)["messages"][0]["msg_id"] == 1


def test_pending_fetch_does_not_block_connection(gateway: Gateway) -> None:
    """The client can still ping and send the message that it waits for."""
    line, box = gateway.line(), gateway.box()
    body = json.dumps({"group_name": "g", "config": {"max_wait_ms": 60_000}}).encode()
    line.say(b"SUB _INBOX.x 1\r\nPUB $mq9.AI.MSG.FETCH.%b _INBOX.x %d\r\n%b\r\n" % (box.encode(), len(body), body))
    line.settle()
    line.publish(subject(box), b"there")
    assert json.loads(line.message().payload)["messages"][0]["msg_id"] == 1
    line.say((b"PUB $mq9.AI.MSG.FETCH.%b _INBOX.x %d\r\n%b\r\n" % (box.encode(), len(body), body)) * 100)
    line.say(b"PING\r\n")
    line.close()  # Too many pending fetches block only this client.
    gateway.line().settle()


@pytest.mark.parametrize("group", ["g", ""])
def test_fetch_returns_maximum_size_message(gateway: Gateway, group: str) -> None:
    """A large message is returned alone if necessary, so it is neither dead-lettered nor blocks later ones."""
    line, box = gateway.line(headers=True), gateway.box()
    whole = b"x" * gateway.rules.max_payload
    line.publish(subject(box), whole)
    line.publish(subject(box), b"small")
    line.settle()
    [found] = fetch(line, box, group_name=group, deliver="earliest")
    assert base64.b64decode(str(found["payload"])) == whole


def test_message_omitted_from_full_reply_uses_no_attempt(gateway: Gateway) -> None:
    """Headers take more space in a reply than in the store, so some leased messages must be released."""
    line, box = gateway.line(headers=True), gateway.box()
    for _ in range(12):
        line.publish(subject(box), b"", X="9" * 60_000)
    line.settle()
    seen: list[tuple[object, object]] = []
    while found := fetch(line, box, group_name="g"):
        assert len(found) < 12
        for each in found:
            assert line.ask(f"$mq9.AI.MSG.ACK.{box}", {"group_name": "g", "msg_id": each["msg_id"]}) == {"error": ""}
            seen.append((each["msg_id"], each["attempt"]))
    assert seen == [(number, 1) for number in range(1, 13)]


def test_fetch_without_group_does_not_consume(gateway: Gateway) -> None:
    line, box = gateway.line(), gateway.box()
    for number in range(3):
        line.publish(subject(box), b"%d" % number)
    line.settle()
    assert [each["msg_id"] for each in fetch(line, box, deliver="earliest")] == [1, 2, 3]
    assert [each["msg_id"] for each in fetch(line, box, deliver="from_id", from_id=2)] == [2, 3]
    assert [each["msg_id"] for each in fetch(line, box)] == [3]
    assert fetch(line, box, deliver="from_time", from_time=int(time.time()) + 60) == []


def test_query_by_key_tag_and_time(gateway: Gateway) -> None:
    line, box = gateway.line(headers=True), gateway.box()
    send = f"$mq9.AI.MSG.SEND.{box}"
    line.publish(send, b"running", mq9_key="status")
    line.publish(send, b"done", mq9_key="status")
    line.publish(send, b"order", mq9_tags="billing, vip")
    query = f"$mq9.AI.MSG.QUERY.{box}"
    found = line.ask(query, {"key": "status"})["messages"]
    assert [base64.b64decode(each["payload"]) for each in found] == [b"done"]
    assert len(line.ask(query, {"tags": ["billing", "vip"]})["messages"]) == 1
    assert line.ask(query, {"tags": ["billing", "other"]})["messages"] == []
    assert len(line.ask(query, b"")["messages"]) == 2
    assert line.ask(query, {"since": int(time.time()) + 60})["messages"] == []


def test_agents_can_register_and_be_discovered(make_gateway: MakeGateway) -> None:
    line = make_gateway().line()
    agent = "$mq9.AI.AGENT."
    for name, text in (("translator", "EN ZH"), ("reviewer", "reads code")):
        card = {"name": name, "mailbox": f"box.{name}", "payload": text}
        assert line.ask(agent + "REGISTER", card) == {"error": ""}
    assert line.ask(agent + "REGISTER", {"name": "translator", "mailbox": "box.translator", "payload": "EN JA"}) == {
        "error": ""
    }
    line.ask(agent + "REPORT", {"name": "translator", "report_info": "busy"})
    found = line.ask(agent + "DISCOVER", {"text": "en ja"})["agents"]
    assert [each["name"] for each in found] == ["translator"]
    assert found[0]["report"]["report_info"] == "busy"
    assert len(line.ask(agent + "DISCOVER", b"")["agents"]) == 2
    assert [each["name"] for each in line.ask(agent + "DISCOVER", {"semantic": "who reads my code"})["agents"]] == [
        "reviewer"
    ]
    assert len(line.ask(agent + "DISCOVER", {"limit": 1, "page": 2})["agents"]) == 1
    assert line.ask(agent + "UNREGISTER", {"mailbox": "box.translator"}) == {"error": ""}
    assert line.ask(agent + "UNREGISTER", {"name": "translator"})["code"] == 404
    assert [each["name"] for each in line.ask(agent + "DISCOVER")["agents"]] == ["reviewer"]
    assert line.ask(agent + "REGISTER", {})["code"] == 400


def test_two_gateways_share_the_mailboxes(gateways: MakeGateway) -> None:
    one, two = gateways(), gateways()
    box, reader, sender = one.box(), one.line(headers=True), two.line()
    read(reader, subject(box))
    reader.settle()
    for number in range(20):
        sender.publish(subject(box), b"%d" % number)
    got = reader.messages(20)
    assert all(a.number < b.number for a, b in pairwise(got))


@pytest.mark.parametrize("cut", [True, False])
def test_reconnected_reader_replays_mailbox(gateway: Gateway, cut: bool) -> None:
    box, sender = gateway.box(), gateway.line()
    sender.publish(subject(box), b"x")
    sender.settle()
    for _ in range(2):
        reader = gateway.line(headers=True)
        read(reader, subject(box))
        assert reader.message().number == 1
        reader.reset() if cut else reader.close()


def test_query_applies_every_tag_before_the_limit(gateway: Gateway) -> None:
    line, box = gateway.line(headers=True), gateway.box()
    for tags in ("billing", "billing", "billing,vip", "billing,vip"):
        line.publish(f"$mq9.AI.MSG.SEND.{box}", b"x", mq9_tags=tags)
    found = line.ask(f"$mq9.AI.MSG.QUERY.{box}", {"tags": "billing,vip", "limit": 1})["messages"]
    assert [each["msg_id"] for each in found] == [3]


def test_fetch_from_time_skips_older_messages_before_the_limit(gateway: Gateway) -> None:
    line, box = gateway.line(), gateway.box()
    message = OutgoingMessage(workspace_id=gateway.rules.workspace, address=box, payload=b"x")
    mailbox = gateway.mailboxes.mailbox(gateway.rules.workspace, box)
    gateway.mailboxes.send([message] * 3)

    def send_later_message() -> Message | None:
        gateway.mailboxes.send([message])
        *_, previous, last = gateway.mailboxes.list_messages(mailbox.id).items
        return last if last.sent_at > previous.sent_at else None

    later = eventually(send_later_message, description="a message has a later timestamp")
    body = {"deliver": "from_time", "from_time": later.sent_at.timestamp(), "config": {"num_msgs": 2}}
    assert [each["msg_id"] for each in line.ask(f"$mq9.AI.MSG.FETCH.{box}", body)["messages"]] == [later.seq]


def test_list_advances_when_a_page_exceeds_the_response_size(make_gateway: MakeGateway) -> None:
    gateway = make_gateway(max_payload=2_048)
    line, box = gateway.line(), gateway.box()
    gateway.mailboxes.send([OutgoingMessage(workspace_id=gateway.rules.workspace, address=box, payload=b"x")] * 400)
    pages = [line.ask(LIST + box)]
    while cursor := pages[-1].get("next_cursor"):
        pages.append(line.ask(LIST + box, {"cursor": cursor}))
    assert len(pages) > 1
    assert [int(each["msg_id"]) for page in pages for each in page["messages"]] == list(range(1, 401))


def test_unregister_by_mailbox_keeps_messages_without_a_key(make_gateway: MakeGateway) -> None:
    gateway = make_gateway()
    line = gateway.line()
    line.ask("$mq9.AI.AGENT.REGISTER", {"name": "reviewer", "mailbox": "box.reviewer"})
    gateway.mailboxes.send(
        [OutgoingMessage(workspace_id=gateway.rules.workspace, address="mq9.agents", payload=b"note")]
    )
    assert line.ask("$mq9.AI.AGENT.UNREGISTER", {"mailbox": "box.reviewer"}) == {"error": ""}
    assert numbers(gateway, line, "mq9.agents") == [2]
