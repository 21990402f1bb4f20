"""Format a mailbox message as agent input: a header line followed by the text.

The header gives the message ID and the authenticated sender. OAH never interprets the text. The header also gives the
line count, so a recipient can recognize a forged header inside the text.
"""

from collections.abc import Iterable

from oah.core.dialogue.input.injection import sanitize_input
from oah.core.model.messaging.message import AgentMessage, Sender
from oah.core.model.sessions.delegation import LEAD, SYSTEM

REDELIVERY_NOTICE = "it may have reached you before"


def format_agent_message(message_id: str, sender: Sender, text: str, *, redelivered: bool = False) -> str:
    """Return the header and sanitized text. Set `redelivered` if an earlier attempt may have delivered the message."""
    body = sanitize_input(text).rstrip("\n")
    lines = body.count("\n") + 1 if body else 0
    origin = _introduce(sender.name) if sender.name else f"Message {message_id} from {_format_sender(sender)}"
    summary = f"{origin}, {lines} {'line' if lines == 1 else 'lines'}"
    head = f"{summary}; {REDELIVERY_NOTICE}:" if redelivered else f"{summary}:"
    return f"{head}\n{body}" if body else head


def format_agent_messages(messages: Iterable[AgentMessage]) -> str:
    """Join the messages, each with its header."""
    return "\n\n".join(
        format_agent_message(
            each.message_id, each.sender, each.payload.decode(errors="replace"), redelivered=each.redelivered
        )
        for each in messages
    )


def _introduce(name: str) -> str:
    """Return the header for a message from a lead, a child or OAH itself.

    It names the sender, because a program may present the text as its user's. An agent's message also says how to
    answer.
    """
    if name == SYSTEM:
        return f"Notice from {SYSTEM}"
    how = f'with oah\'s send tool, to "{name}"' + (", or in your final reply" if name == LEAD else "")
    return f"Message from the agent {name}, not from the user (if it needs an answer, give it {how})"


def _format_sender(sender: Sender) -> str:
    """Format the sender as a single sanitized line."""
    name = f"session {sender.session_id}" if sender.session_id is not None else sender.by or "somebody"
    if sender.run_id is not None:
        name += f" (run {sender.run_id})"
    return " ".join(sanitize_input(name).split())
