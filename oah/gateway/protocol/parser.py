"""An incremental NATS protocol parser that does no I/O.

Commands are returned one at a time, because input after CONNECT must not be parsed until authentication finishes.
Memory is bounded by one control line, one payload and the chunk being fed. An oversized payload is rejected from its
declared length, before it is buffered.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from oah.gateway.protocol.commands import (
    TOO_LARGE,
    TOO_LONG,
    UNAUTHORIZED,
    UNKNOWN,
    UTF8_ERRORS,
    Command,
    Connect,
    Ping,
    Pong,
    ProtocolViolation,
    Publish,
    Subscribe,
    Unsubscribe,
)

MAX_CONTROL = 4_096
"""Maximum bytes in a control line, matching the NATS server default."""
MAX_HEADERS = 65_536
"""Maximum bytes in a header block. This is separate from the payload limit, as clients count only the payload."""
MAX_DIGITS = 9
"""Maximum digits in a length or count."""


@dataclass(frozen=True, slots=True)
class _PendingPublish:
    """A publish whose payload has not been read yet."""

    subject: str
    reply: str | None
    headers: int
    total: int


class Parser:
    """Parses the NATS commands of one connection.

    The connection sets `locked` until its client has authenticated. Only CONNECT, PING and PONG are accepted then.
    """

    def __init__(self, *, max_payload: int, max_control: int = MAX_CONTROL) -> None:
        self.locked = False
        self._max_payload = max_payload
        self._max_control = max_control
        self._buffer = bytearray()
        self._searched = 0
        self._pending: _PendingPublish | None = None

    @property
    def buffered_bytes(self) -> int:
        """Number of bytes not yet parsed."""
        return len(self._buffer)

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer a chunk of any size."""
        self._buffer += data

    def next_command(self) -> Command | None:
        """Return the next command, or None if it is incomplete.

        Raises:
            ProtocolViolation: If the input is invalid. The parser must not be used afterwards.
        """
        if self._pending is None:
            line = self._read_line()
            if line is None:
                return None
            command = self._parse_line(line)
            if command is not None:
                return command
        return self._read_payload()

    def _read_line(self) -> bytes | None:
        """Consume a line and return it without its line ending, or return None if it is incomplete."""
        end = self._buffer.find(b"\n", self._searched)
        if end < 0:
            self._searched = len(self._buffer)
            if self._searched > self._max_control:
                raise ProtocolViolation(TOO_LONG)
            return None
        if end > self._max_control:
            raise ProtocolViolation(TOO_LONG)
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        self._searched = 0
        return line[:-1] if line.endswith(b"\r") else line

    def _parse_line(self, line: bytes) -> Command | None:
        """Parse a control line. Returns None for a publish, whose payload follows."""
        head = line.split(None, 1)
        if not head or line[:1].isspace():
            raise ProtocolViolation(UNKNOWN)
        verb = bytes(head[0]).upper()
        if self.locked and verb not in (b"CONNECT", b"PING", b"PONG"):
            raise ProtocolViolation(UNAUTHORIZED)
        if verb == b"CONNECT":
            return Connect(_parse_options(head[1] if len(head) > 1 else b""))
        read = _PARSERS.get(verb)
        if read is None:
            raise ProtocolViolation(UNKNOWN)
        parsed = read([word.decode("utf-8", UTF8_ERRORS) for word in line.split()[1:]])
        if not isinstance(parsed, _PendingPublish):
            return parsed
        if parsed.headers > MAX_HEADERS or parsed.total - parsed.headers > self._max_payload:
            raise ProtocolViolation(TOO_LARGE)
        self._pending = parsed
        return None

    def _read_payload(self) -> Command | None:
        pending = self._pending
        assert pending is not None
        total = pending.total
        if len(self._buffer) < total + 2:
            return None
        if self._buffer[total : total + 2] != b"\r\n":
            raise ProtocolViolation(UNKNOWN)
        with memoryview(self._buffer) as view:
            headers, payload = bytes(view[: pending.headers]), bytes(view[pending.headers : total])
        del self._buffer[: total + 2]
        self._pending = None
        return Publish(pending.subject, payload, pending.reply, headers)


def _parse_options(text: bytes) -> Mapping[str, object]:
    try:
        parsed = json.loads(text)
    except ValueError, RecursionError:
        parsed = None
    if not isinstance(parsed, dict):
        raise ProtocolViolation(UNKNOWN)
    return parsed


def _parse_number(word: str) -> int:
    if not (word.isascii() and word.isdigit()) or len(word) > MAX_DIGITS:
        raise ProtocolViolation(UNKNOWN)
    return int(word)


def _parse_pub(words: Sequence[str]) -> _PendingPublish:
    match words:
        case [subject, size]:
            return _PendingPublish(subject, None, 0, _parse_number(size))
        case [subject, reply, size]:
            return _PendingPublish(subject, reply, 0, _parse_number(size))
        case _:
            raise ProtocolViolation(UNKNOWN)


def _parse_hpub(words: Sequence[str]) -> _PendingPublish:
    match words:
        case [subject, headers, total]:
            parsed = _PendingPublish(subject, None, _parse_number(headers), _parse_number(total))
        case [subject, reply, headers, total]:
            parsed = _PendingPublish(subject, reply, _parse_number(headers), _parse_number(total))
        case _:
            raise ProtocolViolation(UNKNOWN)
    if parsed.headers > parsed.total:
        raise ProtocolViolation(UNKNOWN)
    return parsed


def _parse_sub(words: Sequence[str]) -> Subscribe:
    match words:
        case [subject, sid]:
            return Subscribe(subject, sid)
        case [subject, queue, sid]:
            return Subscribe(subject, sid, queue)
        case _:
            raise ProtocolViolation(UNKNOWN)


def _parse_unsub(words: Sequence[str]) -> Unsubscribe:
    match words:
        case [sid]:
            return Unsubscribe(sid)
        case [sid, most]:
            return Unsubscribe(sid, _parse_number(most))
        case _:
            raise ProtocolViolation(UNKNOWN)


_PARSERS: Mapping[bytes, Callable[[Sequence[str]], Command | _PendingPublish]] = {
    b"PUB": _parse_pub,
    b"HPUB": _parse_hpub,
    b"SUB": _parse_sub,
    b"UNSUB": _parse_unsub,
    b"PING": lambda words: Ping(),
    b"PONG": lambda words: Pong(),
}
