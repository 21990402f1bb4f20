"""Turn an agent's answer into Markdown texts that fit Slack's posts and notify nobody."""

import re
import sys
from collections.abc import Sequence

from oah.core.parsing.forge_text import defuse
from oah.core.policy.runs.earlier_messages import is_whole_answer

MAX_PART_CHARACTERS = 10_000
_MAX_PARTS = 20
_MAX_FENCE_CHARACTERS = 100
_CUT_NOTE = "(The rest is too long for Slack. It is in the console.)"
_LIVE = re.compile(r"(<|&lt;)(?=\\?[!@#])|@(?=(?:here|channel|everyone)\b)")
_FENCE = re.compile(r"(?m)^ {0,3}(`{3,}|~{3,})(.*)$")


def join_answer(reply: str, earlier: Sequence[str]) -> str:
    """Return the agent's whole answer. A short reply may only refer to the messages before its last tool call."""
    return reply if is_whole_answer(reply, earlier) else "\n\n".join((*earlier, reply))


def split_answer(markdown: str) -> list[str]:
    """Return the escaped parts of an answer, one for each post. A code block continues in the next part."""
    parts: list[str] = []
    while markdown.strip() and len(parts) < _MAX_PARTS:
        limit = MAX_PART_CHARACTERS
        while len(text := _defuse(markdown[: (end := _find_end(markdown, limit))])) > MAX_PART_CHARACTERS:
            limit = limit * 3 // 4
        parts += [text] if text.strip() else []
        markdown = markdown[end:] and _reopen_fence(markdown[:end]) + markdown[end:]
    return [*parts, _CUT_NOTE] if markdown.strip() else parts


def _find_end(markdown: str, limit: int) -> int:
    """Return the length of the next part, which ends with a paragraph, a line or a word if it can."""
    if len(markdown) <= limit:
        return len(markdown)
    ends = (found + len(each) for each in ("\n\n", "\n", " ") if (found := markdown.rfind(each, limit // 2, limit)) > 0)
    return next(ends, limit)


def _reopen_fence(part: str) -> str:
    """Return the line that has opened the code block in which a part ends, or an empty text."""
    opening = None
    for found in _FENCE.finditer(part):
        if opening is None:
            opening = None if found[1].startswith("`") and "`" in found[2] else found
        elif found[1].startswith(opening[1]) and not found[2].strip():
            opening = None
    return "" if opening is None else f"{opening[0][:_MAX_FENCE_CHARACTERS]}\n"


def _defuse(markdown: str) -> str:
    """Escape a text. Slack's mentions are live in code too, which `defuse` leaves alone."""
    return _LIVE.sub("\\g<0>\u200b", defuse(markdown, len(markdown), escaped_limit=sys.maxsize))
