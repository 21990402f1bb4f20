"""Exchange lines of JSON with a program, without a thread or an event loop."""

import json
import select
import threading
from contextlib import ExitStack, suppress
from pathlib import PurePath

import pydantic_core

from oah.adapters.agents.protocol import pipes
from oah.core.dialogue.protocol.fields import Json, get_object
from oah.errors import AgentError

TRUNCATED = "oah_truncated"
"""The key that marks a message of which only the start was read."""
_READ_BYTES = 1024 * 1024
_KEPT_BYTES = 64 * 1024


class LineConnection:
    """The worker's ends of the pipes. Data moves only inside `exchange`, so a fast writer is blocked by its pipe."""

    def __init__(self, directory: PurePath, *, uid: int | None) -> None:
        """Create the pipes in `directory`. Raises OSError."""
        with ExitStack() as cleanup:
            self._incoming, self._outgoing = pipes.create_pipes(directory, cleanup, uid=uid)
            self._cleanup = cleanup.pop_all()
        self._lock = threading.Lock()
        self._unread = bytearray()
        self._unsent = bytearray()
        self._is_closed = False
        self._skips_line = False

    def send(self, message: Json) -> None:
        """Queue a message for the next `exchange`."""
        self._unsent += json.dumps(message).encode() + b"\n"

    def exchange(self, seconds: float) -> list[Json]:
        """Write queued messages, and wait up to `seconds` for new ones. A line that is not JSON is skipped.

        Of an oversized line, the first fields are returned with the key `TRUNCATED`. Raises AgentError
        `agent_protocol_error` after `close`.
        """
        with self._lock:
            if self._is_closed:
                raise AgentError("the connection was closed", code="agent_protocol_error")
            if self._unsent:
                del self._unsent[: self._outgoing.write(self._unsent) or 0]
            poller = select.poll()
            poller.register(self._incoming, select.POLLIN)
            poller.register(self._outgoing, select.POLLOUT if self._unsent else 0)
            poller.poll(seconds * 1000)
            data = self._incoming.read(_READ_BYTES) or b""
        return self._parse(data)

    def _parse(self, data: bytes) -> list[Json]:
        if self._skips_line:
            _, newline, data = data.partition(b"\n")
            self._skips_line = not newline
        self._unread += data
        messages = []
        if b"\n" in data:
            *lines, self._unread = self._unread.split(b"\n")
            for line in lines:
                with suppress(ValueError, RecursionError):
                    messages.append(get_object(json.loads(line)))
        if len(self._unread) > pipes.MAX_MESSAGE_BYTES:
            messages.append({**_parse_start(self._unread), TRUNCATED: True})
            self._unread.clear()
            self._skips_line = True
        return messages

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when the program has written."""
        return self._incoming.fileno()

    def close(self) -> None:
        """Close the pipes. Idempotent, and safe in any thread."""
        self._is_closed = True
        with self._lock:
            self._cleanup.close()


def _parse_start(line: bytearray) -> Json:
    try:
        return get_object(pydantic_core.from_json(line[:_KEPT_BYTES].decode(errors="ignore"), allow_partial=True))
    except ValueError:
        return {}
