"""Queue steering messages for a running turn and confirm their delivery from the terminal output.

The slot thread owns the terminal during a turn, so other threads enqueue their text and wait. Between reads, the slot
thread types each message once and searches later output for its echo.
"""

import re
import threading
import time
from collections import deque
from datetime import timedelta

from oah.core.dialogue.terminal.text import strip_escapes
from oah.errors import AgentError
from oah.ports.store.fleet.commands import InputDelivery
from oah.ports.terminal import Terminal

ECHO_MATCH_CHARACTERS = 80
"""Trailing characters of a message to search for. Screens may wrap or truncate the full text."""
UNREAD_INPUT_SECONDS = 2.0
"""Unconfirmed text typed this close to the end of a turn may still be unread.

The program is assumed to have discarded older unread input when it ended the turn.
"""
_WRITE_TIMEOUT = timedelta(seconds=2)
_SEEN_CHARACTERS = 65536
_BLANK = re.compile(r"\s+")


class SteeringMessage:
    """A steering message and its delivery status. `typed_at` is in monotonic seconds."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.expected_echo = _BLANK.sub("", text)[-ECHO_MATCH_CHARACTERS:]
        self.seen = ""
        self.typed_at: float | None = None
        self.delivery: InputDelivery | None = None


class SteeringQueue:
    """Pass steering messages to the slot thread.

    Any thread may call `send`; the other methods are for the slot thread.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._accepting = False
        self._waiting: deque[SteeringMessage] = deque()
        self._typed: list[SteeringMessage] = []
        self.may_have_unread_input = False
        """Whether the last turn may have left unread text in the terminal."""

    # Any thread

    def send(self, text: str, timeout: timedelta) -> InputDelivery:
        """Queue a message and return its delivery status.

        Waits up to `timeout` for the turn to accept messages, and up to `timeout` again for delivery.
        """
        message = SteeringMessage(text)
        with self._changed:
            if not self._changed.wait_for(lambda: self._accepting, timeout.total_seconds()):
                return InputDelivery.MISSED
            self._waiting.append(message)
            self._changed.wait_for(lambda: message.delivery is not None, timeout.total_seconds())
            if message.delivery is None:
                if message in self._waiting:
                    self._waiting.remove(message)
                    message.delivery = InputDelivery.MISSED
                else:
                    message.delivery = InputDelivery.UNVERIFIED
            return message.delivery

    # Slot thread

    def begin(self) -> None:
        """Start accepting messages for the turn."""
        with self._changed:
            self._accepting, self.may_have_unread_input = True, False
            self._changed.notify_all()

    def write_pending(self, terminal: Terminal) -> None:
        """Type all queued messages, blocking up to two seconds each if the program is not reading."""
        while (message := self.pop()) is not None:
            try:
                terminal.write(_encode_line(message.text, canonical=terminal.is_canonical()), _WRITE_TIMEOUT)
            except AgentError as error:
                missed = error.code in ("agent_gone", "line_too_long")
                self.resolve(message, InputDelivery.MISSED if missed else InputDelivery.UNVERIFIED)

    @property
    def has_pending(self) -> bool:
        """Whether a message is waiting to be typed."""
        return bool(self._waiting)

    def pop(self) -> SteeringMessage | None:
        """Take the next message. The caller must type it or settle it as missed."""
        with self._changed:
            if not self._waiting:
                return None
            message = self._waiting.popleft()
            message.typed_at = time.monotonic()
            self._typed.append(message)
            return message

    def observe_output(self, text: str) -> None:
        """Mark typed messages as delivered when their text appears in the output."""
        if not self._typed:
            return
        shown = _BLANK.sub("", strip_escapes(text))
        for message in self._typed:
            if message.delivery is None and message.expected_echo:
                message.seen = (message.seen + shown)[-_SEEN_CHARACTERS:]
                if message.expected_echo in message.seen:
                    self.resolve(message, InputDelivery.DELIVERED)

    def end(self) -> None:
        """Stop accepting messages. Untyped ones become missed, and unconfirmed ones become unverified."""
        now = time.monotonic()
        with self._changed:
            self._accepting = False
            for message in self._waiting:
                message.delivery = InputDelivery.MISSED
            self._waiting.clear()
            for message in self._typed:
                if message.delivery is not InputDelivery.DELIVERED:
                    message.delivery = message.delivery or InputDelivery.UNVERIFIED
                    self.may_have_unread_input = (
                        self.may_have_unread_input or now - (message.typed_at or now) < UNREAD_INPUT_SECONDS
                    )
            self._typed.clear()
            self._changed.notify_all()

    def resolve(self, message: SteeringMessage, delivery: InputDelivery) -> None:
        """Set the delivery status and wake the sender. A missed message is treated as never typed."""
        with self._changed:
            message.delivery = message.delivery or delivery
            if delivery is InputDelivery.MISSED:
                self._typed.remove(message)
            self._changed.notify_all()


def _encode_line(text: str, *, canonical: bool) -> bytes:
    """Encode the text as a terminated line, using newlines in canonical mode and carriage returns in raw mode."""
    line = text if text.endswith("\n") else text + "\n"
    return line.encode("utf-8", "replace") if canonical else line.replace("\n", "\r").encode("utf-8", "replace")
