"""Read a reply from the program's own transcript when the screen shows only part of it."""

import time
from contextlib import suppress

from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.terminal.screen_terminal import PUMP_INTERVAL, ScreenTerminal
from oah.errors import AgentError

TRANSCRIPT_WAIT_SECONDS = 1.0
"""Maximum wait for the transcript, which a program may write shortly after displaying the reply."""


def read_recorded_reply(screen: ScreenTerminal, conversation: Conversation, text: str, shown: str) -> str | None:
    """Return the full reply to the prompt `text` from the program's transcript.

    `shown` is the end of the reply, as it appears on the screen. Returns None if the profile defines no transcript or
    no recorded reply ends with `shown`.
    """
    rules = screen.rules.recorded
    if rules is None:
        return None
    end = time.monotonic() + TRANSCRIPT_WAIT_SECONDS
    full_reply = conversation.find_reply(text, shown, rules)
    with suppress(AgentError):
        while full_reply is None and time.monotonic() < end and screen.pump(PUMP_INTERVAL):
            full_reply = conversation.find_reply(text, shown, rules)
    return full_reply
