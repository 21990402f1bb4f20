"""What others say to an agent while its turn runs: typed by the slot thread, once, and proved by what comes back.

The slot thread owns the terminal during a turn. Whoever speaks leaves the text here and waits; between two slices of
listening the slot thread types it, and what the terminal shows afterwards is searched for it.
"""

from __future__ import annotations

import re
import threading
import time
from collections import deque
from datetime import timedelta

from oah.core.dialogue.text import strip_escapes
from oah.errors import AgentError
from oah.ports.commands import InputDelivery
from oah.ports.terminal import Terminal

ECHO_MATCH_CHARACTERS = 80
"""The end of a text is looked for: screens wrap and cut."""
UNREAD_INPUT_SECONDS = 2.0
"""A program that leaves its turn has dropped what it did not read by then; what was typed later may still lie there."""
_WRITE_TIMEOUT = timedelta(seconds=2)
_SEEN_CHARACTERS = 65536
_BLANK = re.compile(r"\s+")


class SteeringMessage:
    """One text, `typed_at` (monotonic seconds) and what became of it."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.expected_echo = _BLANK.sub("", text)[-ECHO_MATCH_CHARACTERS:]
        self.seen = ""
        self.typed_at: float | None = None
        self.delivery: InputDelivery | None = None


class SteeringQueue:
    """Between one slot thread (`begin`, `step`, `heard`, `end`) and any other (`say`)."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._accepting = False
        self._waiting: deque[SteeringMessage] = deque()
        self._typed: list[SteeringMessage] = []
        self.may_have_unread_input = False
        """Of the last turn: a text may lie unread in the terminal."""

    # -- any thread -------------------------------------------------------------------------------------------------

    def send(self, text: str, timeout: timedelta) -> InputDelivery:
        """See ports.agent.Agent."""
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

    # -- the slot thread --------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """The turn listens from now on."""
        with self._changed:
            self._accepting, self.may_have_unread_input = True, False
            self._changed.notify_all()

    def write_pending(self, terminal: Terminal) -> None:
        """Type what waits. Blocks for as long as the program does not read, at most two seconds a text."""
        while (message := self.pop()) is not None:
            try:
                terminal.write(_encode_line(message.text, canonical=terminal.is_canonical()), _WRITE_TIMEOUT)
            except AgentError as error:
                missed = error.code in ("agent_gone", "line_too_long")
                self.settle(message, InputDelivery.MISSED if missed else InputDelivery.UNVERIFIED)

    @property
    def has_pending(self) -> bool:
        """Whether a text waits to be typed."""
        return bool(self._waiting)

    def pop(self) -> SteeringMessage | None:
        """The next text to type; whoever takes it types it, or settles it as missed."""
        with self._changed:
            if not self._waiting:
                return None
            message = self._waiting.popleft()
            message.typed_at = time.monotonic()
            self._typed.append(message)
            return message

    def observe_output(self, text: str) -> None:
        """What the terminal shows."""
        if not self._typed:
            return
        shown = _BLANK.sub("", strip_escapes(text))
        for message in self._typed:
            if message.delivery is None and message.expected_echo:
                message.seen = (message.seen + shown)[-_SEEN_CHARACTERS:]
                if message.expected_echo in message.seen:
                    self.settle(message, InputDelivery.DELIVERED)

    def end(self) -> None:
        """The turn is over: what was not typed was missed."""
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

    def settle(self, said: SteeringMessage, delivery: InputDelivery) -> None:
        """What became of it. A text that was missed was never typed."""
        with self._changed:
            said.delivery = said.delivery or delivery
            if delivery is InputDelivery.MISSED:
                self._typed.remove(said)
            self._changed.notify_all()


def _encode_line(text: str, *, canonical: bool) -> bytes:
    """As typed: lines end by the return key, which a program that reads by lines gets as a newline."""
    line = text if text.endswith("\n") else text + "\n"
    return line.encode("utf-8", "replace") if canonical else line.replace("\n", "\r").encode("utf-8", "replace")
