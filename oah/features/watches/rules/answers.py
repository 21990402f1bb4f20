"""Show the parts of an agent's answer that came before its last message."""

from collections.abc import Sequence

from oah.core.parsing.forge_text import defuse
from oah.core.policy.runs.earlier_messages import is_whole_answer

_MAX_CHARACTERS = 50_000
"""The room for the reply and the earlier messages. With OAH's additions, a comment stays below GitHub's limit."""
_LEFT_OUT = "(Further text is only in the session.)"


def write_earlier(messages: Sequence[str], reply: str) -> str:
    """Write a collapsed section with the earlier messages, unless the `reply` looks like the whole answer."""
    if is_whole_answer(reply, messages):
        return ""
    room = _MAX_CHARACTERS - len(reply)
    kept = {}
    for message in sorted(messages, key=len, reverse=True):
        text = defuse(message)
        if len(text) < room:
            kept[message] = text
            room -= len(text) + 2
    parts = [kept[each] for each in messages if each in kept]
    if len(parts) < len(messages):
        parts.append(_LEFT_OUT)
    return "\n\n".join(("<details><summary>The agent's earlier messages</summary>", *parts, "</details>"))
