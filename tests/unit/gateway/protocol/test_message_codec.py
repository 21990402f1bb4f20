"""Test the gateway's headers, messages and responses."""

import json
from datetime import UTC, datetime, timedelta
from email.parser import BytesParser
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.ids import MailboxId, MessageId, WorkspaceId
from oah.core.model.messaging.message import Message, Priority
from oah.errors import (
    Conflict,
    Forbidden,
    InvalidRequest,
    LimitReached,
    NotFound,
    OahError,
    PayloadTooLarge,
    RequestError,
    Unavailable,
)
from oah.gateway.protocol import headers, message_codec, responses
from oah.gateway.protocol.commands import Publish
from oah.gateway.protocol.subjects import ProtocolVersion, RequestSubject, Verb
from oah.ports.store.messaging.mailboxes import SendReceipt

HERE = WorkspaceId("default")
AT = datetime(2030, 1, 2, 3, 4, 5, 678_000, tzinfo=UTC)


def message(**more: Any) -> Message:
    fields: dict[str, Any] = {"id": MessageId("msg_1"), "mailbox_id": MailboxId("mbx_1"), "seq": 7, "sent_at": AT}
    return Message(**{**fields, "priority": Priority.URGENT, **more})


def parse_send(*lines: str, request_subject: RequestSubject | None = None) -> Any:
    block = "NATS/1.0\r\n" + "".join(line + "\r\n" for line in lines) + "\r\n"
    command = Publish("s", b"\x00\xff", None, block.encode())
    return message_codec.decode_publish(
        request_subject or RequestSubject(Verb.SEND, ProtocolVersion.PULL, "a"), command, workspace_id=HERE, sender="me"
    )


def test_send_parses_headers_and_strips_reserved_ones() -> None:
    found = parse_send(
        *("mq9-priority: critical", "mq9-ttl: 10", "mq9-delay: 5", "mq9-key: k", "mq9-tags: a, b,,c"),
        *("Nats-Msg-Id: d1", "mq9-msg-id: 99", "mq9-time: x", "MQ9-Priority: urgent", "X:  two  blanks ", "X: again"),
    )
    assert (found.priority, found.ttl, found.delay) == (Priority.CRITICAL, timedelta(seconds=10), timedelta(seconds=5))
    assert (found.key, found.tags, found.dedup_key) == ("k", ("a", "b", "c"), "d1")
    assert found.payload == b"\x00\xff"
    kept = b"mq9-key: k\r\nmq9-tags: a, b,,c\r\nNats-Msg-Id: d1\r\n"
    kept += b"MQ9-Priority: urgent\r\nX:  two  blanks \r\nX: again\r\n"
    assert found.headers == kept


@pytest.mark.parametrize(
    "line",
    [
        b"mq9-msg-id: 99",
        b"mq9-msg-id : 99",
        b"X: y\nmq9-msg-id: 99",
        b"X: y\rmq9-msg-id: 99",
        b" mq9-msg-id: 99",
        b"\tof the time: 99",
        b" : 99",
    ],
)
def test_sender_cannot_spoof_reserved_headers(line: bytes) -> None:
    """Parse with Python's email parser, as nats-py does. Stored headers can also come from HTTP."""
    stored = b"A: b\r\n" + line + b"\r\nC: d\r\n"
    assert headers.extract_user_headers(b"NATS/1.0\r\n" + stored + b"\r\n") == b"A: b\r\nC: d\r\n"
    block = message_codec.build_delivery_headers(message(headers=line + b"\r\n" + stored))
    parsed = BytesParser().parsebytes(block.partition(b"\r\n")[2])
    seen = {name.strip(): value.strip() for name, value in parsed.items()}
    assert (seen["mq9-msg-id"], seen["mq9-time"]) == ("7", "2030-01-02T03:04:05.678Z")
    assert seen["A"] == "b"


def test_subject_priority_overrides_header() -> None:
    request_subject = RequestSubject(Verb.SEND, ProtocolVersion.MAIL, "a", Priority.URGENT)
    assert parse_send("mq9-priority: critical", request_subject=request_subject).priority is Priority.URGENT


@pytest.mark.parametrize("line", ["mq9-priority: high", "mq9-ttl: x", "mq9-ttl: -1", "mq9-delay: nan", "mq9-ttl: 1e99"])
def test_invalid_header_is_rejected(line: str) -> None:
    with pytest.raises(InvalidRequest):
        parse_send(line)


def test_delivery_includes_metadata_headers() -> None:
    block = message_codec.build_delivery_headers(message(headers=b"X: y\r\n"), attempt=2)
    assert block == (
        b"NATS/1.0\r\nmq9-msg-id: 7\r\nmq9-priority: urgent\r\nmq9-time: 2030-01-02T03:04:05.678Z\r\n"
        b"mq9-attempt: 2\r\nX: y\r\n\r\n"
    )
    assert b"attempt" not in message_codec.build_delivery_headers(message())


@given(st.binary(max_size=80))
def test_arbitrary_header_block_does_not_raise(block: bytes) -> None:
    headers.parse_headers(block)
    assert headers.extract_user_headers(block) == b"" or headers.extract_user_headers(block).endswith(b"\r\n")


def test_responses_match_both_protocol_versions() -> None:
    sent = SendReceipt(message_id=MessageId("m"), mailbox_id=MailboxId("b"), seq=7)
    assert responses.build_send_response(ProtocolVersion.MAIL, sent) == {"msg_id": "7"}
    assert responses.build_send_response(ProtocolVersion.PULL, sent) == {"error": "", "msg_id": 7}
    delayed = SendReceipt(message_id=MessageId("m"), mailbox_id=MailboxId("b"), seq=None, duplicate=True)
    assert responses.build_send_response(ProtocolVersion.PULL, delayed) == {
        "error": "",
        "msg_id": -1,
        "duplicate": True,
    }
    assert responses.serialize_metadata(message()) == {"msg_id": "7", "priority": "urgent", "ts": int(AT.timestamp())}
    assert responses.serialize_message(message(payload=b"\xff"))["payload"] == "/w=="


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (InvalidRequest("x"), 400),
        (Forbidden("x"), 403),
        (NotFound("x", code="mailbox_not_found"), 404),
        (NotFound("x", code="mailbox_expired"), 410),
        (Conflict("x"), 409),
        (PayloadTooLarge("x"), 413),
        (LimitReached("x"), 429),
        (RequestError("x"), 400),
        (Unavailable("secret address"), 503),
    ],
)
def test_errors_map_to_status_codes(error: OahError, code: int) -> None:
    answer = responses.build_error(error)
    assert answer["code"] == code
    assert answer["error"]
    assert "secret" not in answer["error"]


def test_item_list_is_truncated_to_byte_limit() -> None:
    items = [{"n": number} for number in range(10)]
    assert responses.fit_items(items, 1_000) == (items, True)
    found, whole = responses.fit_items(items, 30)
    assert (len(found), whole) == (3, False)
    assert len(json.dumps(found, separators=(",", ":"))) <= 30
