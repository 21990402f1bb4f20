"""Let the agent answer each line comment in its own review thread."""

import re
from collections.abc import Sequence
from dataclasses import replace

from oah.core.parsing.forge_text import defuse
from oah.features.watches.model import Note, RunResult, Thread
from oah.features.watches.rules import texts
from oah.features.watches.rules.requests import Request

RULES = (
    "Answer each line comment in your final reply, starting on a line of its own:"
    ' <reply-to comment="ITS NUMBER">TEXT</reply-to>. OAH posts that text in the comment\'s thread, and the rest below'
    " the pull request. Readers do not see the numbers, so do not use them anywhere else."
)
_MAX_THREADS = 50
_REPLY = re.compile(
    r'^<reply-to comment="(?:line comment )?([0-9]{1,20})">((?:(?!^<reply-to ).)*?)</reply-to>',
    re.DOTALL | re.MULTILINE,
)


def list_discussions(requests: Sequence[Request]) -> dict[str, str]:
    """Return the review thread of each line comment among the requests, by the comment's number."""
    comments = [each.comment for each in requests if each.comment]
    return dict([(str(each.id), each.discussion) for each in comments if each.discussion][:_MAX_THREADS])


def list_notes(thread: Thread, result: RunResult) -> list[Note]:
    """Split a run's answer into the comments to post: one for each review thread that it answers, and one for the rest.

    A reply that names an unknown comment number stays in the rest.
    """
    answers: dict[str, list[str]] = {}

    def take(found: re.Match[str]) -> str:
        number, text = found[1], found[2].strip()
        if number not in thread.discussions or not text or thread.discussions[number] == thread.reply_in:
            return text
        answers.setdefault(number, []).append(text)
        return ""

    earlier = [_REPLY.sub(take, each).strip() for each in result.earlier]
    rest = _REPLY.sub(take, result.reply).strip()
    notes = [
        Note(
            f"reply-{thread.run_id}-{number}",
            defuse("\n\n".join(dict.fromkeys(parts))),
            None,
            thread.discussions[number],
        )
        for number, parts in answers.items()
    ]
    if notes and not rest:
        rest = "See the replies in the review threads."
    result = replace(result, reply=rest, earlier=tuple(filter(None, earlier)))
    notes.append(Note(f"reply-{thread.run_id}", texts.write_reply(thread, result), discussion=thread.reply_in))
    if result.hold is not None:
        notes.append(Note(f"hold-{thread.run_id}", texts.write_hold(result.hold), discussion=thread.reply_in))
    return notes
