"""Format a mailbox message as agent input: a header line followed by the text.

The header gives the message ID and the authenticated sender. OAH never interprets the text. The header also gives the
line count, so a recipient can recognize a forged header inside the text.
"""

from __future__ import annotations

from oah.core.dialogue.input.injection import sanitize_input
from oah.core.model.messaging.message import Sender

REDELIVERY_NOTICE = "it may have reached you before"


def format_agent_message(message_id: str, sender: Sender, text: str, *, redelivered: bool = False) -> str:
    """Return the header and sanitized text. Set `redelivered` if an earlier attempt may have delivered the message."""
    body = sanitize_input(text).rstrip("\n")
    lines = body.count("\n") + 1 if body else 0
    summary = f"Message {message_id} from {_format_sender(sender)}, {lines} {'line' if lines == 1 else 'lines'}"
    head = f"{summary}; {REDELIVERY_NOTICE}:" if redelivered else f"{summary}:"
    return f"{head}\n{body}" if body else head


def _format_sender(sender: Sender) -> str:
    """Format the sender as a single sanitized line."""
    name = f"session {sender.session_id}" if sender.session_id is not None else sender.by or "somebody"
    if sender.run_id is not None:
        name += f" (run {sender.run_id})"
    return " ".join(sanitize_input(name).split())
