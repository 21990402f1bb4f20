"""Replies to deliveries have JetStream's forms, and name their message, lease and group."""

from datetime import timedelta

import pytest

from oah.errors import InvalidRequest
from oah.gateway.protocol.answers import Answer, Verdict, build_reply_subject, parse_answer
from oah.gateway.protocol.subjects import is_literal, parse_publish_subject

GROUP = "a.b-ü>*"
SUBJECT = build_reply_subject("team.orders", GROUP, 7, "0f")


@pytest.mark.parametrize(
    ("payload", "verdict", "seconds"),
    [
        (b"", Verdict.ACK, 0),
        (b"+ACK", Verdict.ACK, 0),
        (b"-NAK", Verdict.NAK, 0),
        (b'-NAK {"delay": 1500000000}', Verdict.NAK, 1.5),
        (b"+WPI", Verdict.PROGRESS, 0),
        (b"+TERM no such customer", Verdict.TERM, 0),
    ],
)
def test_reply_is_parsed(payload, verdict, seconds):
    request = parse_publish_subject(SUBJECT)
    assert (is_literal(SUBJECT), request.address) == (True, "team.orders")
    assert parse_answer(request, payload) == Answer(verdict, 7, GROUP, "0f", timedelta(seconds=seconds))


@pytest.mark.parametrize("payload", [b"done", b"+NXT", b"-NAK 5s", b'-NAK {"delay": -1}', b'-NAK {"delay": 1e30}'])
def test_invalid_payload_is_refused(payload):
    with pytest.raises(InvalidRequest):
        parse_answer(parse_publish_subject(SUBJECT), payload)


@pytest.mark.parametrize("token", ["7", "x-0f-Zw==", "7-0f-Z", "7-0f-AA==", "7-0f-_w==", "7-0f--"])
def test_invalid_subject_is_refused(token):
    with pytest.raises(InvalidRequest, match="not the reply subject"):
        parse_answer(parse_publish_subject(f"$mq9.AI.MAILBOX.REPLY.box.{token}"), b"")
