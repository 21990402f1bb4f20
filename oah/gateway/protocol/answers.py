"""Parse a queue group member's answer to a delivery, and build the reply subject for it.

The reply subject takes JetStream's acknowledgements. It names the message, its lease and its group, so the answer can
come from any connection. DELETE and ACK are the mq9 protocol's forms of an acknowledgement.
"""

import base64
import re
from datetime import timedelta
from enum import Enum
from typing import NamedTuple

from oah.core.parsing.validation import validate
from oah.errors import InvalidRequest
from oah.gateway.protocol.request_bodies import AckRequest, NakRequest, parse_body
from oah.gateway.protocol.subjects import BASE, RequestSubject, Verb

ANSWERING_VERBS = (Verb.REPLY, Verb.DELETE, Verb.ACK)
_NUMBER = re.compile(r"[0-9]{1,18}")
_TOKEN = re.compile(r"([0-9]{1,18})-([0-9a-f]{1,64})-([\w=-]{1,1400})", re.ASCII)


class Verdict(Enum):
    """The kinds of answer, by the first word of the payload."""

    ACK = b"+ACK"
    NAK = b"-NAK"
    PROGRESS = b"+WPI"
    TERM = b"+TERM"


class Answer(NamedTuple):
    """An answer to one delivery. A DELETE names no group, and only a reply names a lease."""

    verdict: Verdict
    seq: int
    group: str | None = None
    lease_id: str = ""
    delay: timedelta = timedelta(0)


def build_reply_subject(address: str, group: str, seq: int, lease_id: str) -> str:
    """Return the reply subject of a delivery."""
    return f"{BASE}MAILBOX.REPLY.{address}.{seq}-{lease_id}-{base64.urlsafe_b64encode(group.encode()).decode()}"


def parse_answer(request: RequestSubject, payload: bytes) -> Answer:
    """Parse a reply, a DELETE or an ACK. Raises `InvalidRequest`."""
    if request.verb is Verb.REPLY:
        return _parse_reply(request.number, payload)
    body = parse_body(payload)
    if request.verb is Verb.ACK:
        named = validate(AckRequest, body)
        return Answer(Verdict.ACK, named.msg_id, named.group_name)
    if not _NUMBER.fullmatch(request.number):
        raise InvalidRequest(f"invalid msg_id: {request.number}")
    return Answer(Verdict.ACK, int(request.number))


def _parse_reply(token: str, payload: bytes) -> Answer:
    word, _, rest = payload.partition(b" ")
    try:
        verdict = Verdict(word) if word else Verdict.ACK
    except ValueError:
        raise InvalidRequest("a reply to a delivery must be empty, +ACK, -NAK, +WPI or +TERM") from None
    parts = _TOKEN.fullmatch(token)
    group = _decode_group(parts[3]) if parts else ""
    if parts is None or not group or "\0" in group:
        raise InvalidRequest("the subject is not the reply subject of a delivery")
    if verdict is not Verdict.NAK:
        return Answer(verdict, int(parts[1]), group, parts[2])
    nanoseconds = validate(NakRequest, parse_body(rest)).delay
    return Answer(verdict, int(parts[1]), group, parts[2], timedelta(microseconds=nanoseconds // 1000))


def _decode_group(text: str) -> str:
    try:
        return base64.urlsafe_b64decode(text).decode()
    except ValueError:
        return ""
