"""Subjects: the grammar of ordinary ones, and that of ``$mq9``, which is never matched but read.

In the namespace of the mailboxes a subject is an instruction with an address in it. Wildcards there have one meaning:
``.*`` and ``.>`` behind a whole address say "every priority". Anything else that could match more than one mailbox is
refused. The address is what remains when the known words before and behind it are taken away, so names with dots are
read without guessing: their last part is never the name of a priority.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from oah.core.model.mailbox import MAX_ADDRESS_LENGTH
from oah.core.model.message import Priority

ROOT = "$mq9"
BASE = f"{ROOT}.AI."
MESSAGES = f"{BASE}MAILBOX.MSG."
MAX_SUBJECT_LENGTH = 1_024
LITERAL_TOKENS = 2
"""An answer of ours goes to a listener on another connection only where its pattern names so much of the subject."""
_ADDRESS = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)*\Z")
_PRIORITIES = {priority.label: priority for priority in Priority}


class ProtocolVersion(Enum):
    """Which generation of the protocol asks: they differ in words and in the types of answers."""

    MAIL = auto()
    """``MAILBOX.MSG``, ``LIST``, ``DELETE``: push, an error only where there is one, ``msg_id`` as text."""
    PULL = auto()
    """``MSG.*`` and ``AGENT.*``: request and reply, ``error`` always, ``msg_id`` as a number."""


class Verb(Enum):
    """What is asked of a mailbox, or of the register of agents."""

    CREATE = auto()
    SEND = auto()
    LIST = auto()
    DELETE = auto()
    FETCH = auto()
    ACK = auto()
    QUERY = auto()
    REGISTER = auto()
    UNREGISTER = auto()
    REPORT = auto()
    DISCOVER = auto()


@dataclass(frozen=True, slots=True)
class RequestSubject:
    """A request. ``number``: the message's, as text. ``priority`` None: not said by the subject."""

    verb: Verb
    era: ProtocolVersion = ProtocolVersion.MAIL
    address: str = ""
    priority: Priority | None = None
    number: str = ""


@dataclass(frozen=True, slots=True)
class MailboxSelector:
    """A subscription of a mailbox."""

    address: str
    priorities: tuple[Priority, ...] = tuple(Priority)


@dataclass(frozen=True, slots=True)
class InvalidSubject:
    """Why a subject cannot be used: ``code`` as in the protocol's table of errors."""

    code: int
    text: str


UNKNOWN_SUBJECT = InvalidSubject(400, "unknown subject")
WILDCARD = InvalidSubject(403, "wildcards over mailboxes are not allowed")
BAD_ADDRESS = InvalidSubject(400, "invalid mail_address")


def is_mailbox_subject(subject: str) -> bool:
    """Whether it lies in the namespace of the mailboxes."""
    return subject == ROOT or subject.startswith(ROOT + ".")


def is_literal(subject: str) -> bool:
    """Whether something can be published there."""
    return bool(subject) and len(subject) <= MAX_SUBJECT_LENGTH and _are_valid_tokens(subject.split("."), wild=False)


def is_pattern(subject: str) -> bool:
    """Whether something can be subscribed by that."""
    return bool(subject) and len(subject) <= MAX_SUBJECT_LENGTH and _are_valid_tokens(subject.split("."), wild=True)


def has_literal_prefix(pattern: str) -> bool:
    """Whether it begins like an inbox that somebody has chosen, not like everybody's."""
    tokens = pattern.split(".")
    return len(tokens) >= LITERAL_TOKENS and not {"*", ">"} & set(tokens[:LITERAL_TOKENS])


def _are_valid_tokens(tokens: Sequence[str], *, wild: bool) -> bool:
    for at, token in enumerate(tokens):
        if not token or (token in ("*", ">") and not wild) or (token == ">" and at < len(tokens) - 1):
            return False
    return True


def message_subject(address: str, priority: Priority) -> str:
    """Where a message is published to, and therefore the subject that it is delivered with."""
    return MESSAGES + address if priority is Priority.NORMAL else f"{MESSAGES}{address}.{priority.label}"


def parse_subscribe_subject(subject: str) -> MailboxSelector | InvalidSubject:
    """What a SUB in our namespace asks for."""
    if not subject.startswith(MESSAGES):
        return WILDCARD if _has_wildcard(subject) else UNKNOWN_SUBJECT
    rest, _, last = subject[len(MESSAGES) :].rpartition(".")
    if rest and last in ("*", ">"):
        return _build_selector(rest, tuple(Priority))
    if rest and last in _PRIORITIES:
        return _build_selector(rest, (_PRIORITIES[last],))
    return _build_selector(subject[len(MESSAGES) :], tuple(Priority))


def _build_selector(address: str, priorities: tuple[Priority, ...]) -> MailboxSelector | InvalidSubject:
    error = _check_address(address)
    return error or MailboxSelector(address, priorities)


def _check_address(address: str) -> InvalidSubject | None:
    if _ADDRESS.match(address) and len(address) <= MAX_ADDRESS_LENGTH:
        return None
    return WILDCARD if _has_wildcard(address) else BAD_ADDRESS


def _has_wildcard(subject: str) -> bool:
    return any(token in ("*", ">") for token in subject.split("."))


_WITHOUT_ADDRESS = {
    "MAILBOX.CREATE": RequestSubject(Verb.CREATE),
    "AGENT.REGISTER": RequestSubject(Verb.REGISTER, ProtocolVersion.PULL),
    "AGENT.UNREGISTER": RequestSubject(Verb.UNREGISTER, ProtocolVersion.PULL),
    "AGENT.REPORT": RequestSubject(Verb.REPORT, ProtocolVersion.PULL),
    "AGENT.DISCOVER": RequestSubject(Verb.DISCOVER, ProtocolVersion.PULL),
}
_WITH_ADDRESS = {
    "MAILBOX.MSG": (Verb.SEND, ProtocolVersion.MAIL),
    "MAILBOX.LIST": (Verb.LIST, ProtocolVersion.MAIL),
    "MAILBOX.DELETE": (Verb.DELETE, ProtocolVersion.MAIL),
    "MSG.SEND": (Verb.SEND, ProtocolVersion.PULL),
    "MSG.FETCH": (Verb.FETCH, ProtocolVersion.PULL),
    "MSG.ACK": (Verb.ACK, ProtocolVersion.PULL),
    "MSG.QUERY": (Verb.QUERY, ProtocolVersion.PULL),
    "MSG.DELETE": (Verb.DELETE, ProtocolVersion.PULL),
}


def parse_publish_subject(subject: str) -> RequestSubject | InvalidSubject:
    """What a PUB in our namespace asks for."""
    if not subject.startswith(BASE):
        return UNKNOWN_SUBJECT
    rest = subject[len(BASE) :]
    if rest in _WITHOUT_ADDRESS:
        return _WITHOUT_ADDRESS[rest]
    parts = rest.split(".", 2)
    known = _WITH_ADDRESS.get(".".join(parts[:2])) if len(parts) == 3 else None
    if known is None:
        return UNKNOWN_SUBJECT
    verb, version = known
    address, number, priority = parts[2], "", None
    before, _, last = address.rpartition(".")
    if verb is Verb.DELETE:
        address, number = before, last
    elif verb is Verb.SEND and version is ProtocolVersion.MAIL and before and last in _PRIORITIES:
        address, priority = before, _PRIORITIES[last]
    return _check_address(address) or RequestSubject(verb, version, address, priority, number)
