"""Read a complete reply from the agent's JSON Lines transcript when the screen shows only part of it.

The transcript is used only if it contains the same turn: a user message must match the submitted text, and the reply
after it must end with the text on screen, ignoring formatting.

In the profile's `[record]` table, `said` and `told` are JSON selectors for agent and user text. `file` is a glob under
HOME that contains `{ref}`, and defaults to `resume.record`.
"""

from dataclasses import dataclass

from oah.core.dialogue.terminal.screen import fold_text
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.core.parsing.json_paths import JsonSelector

SUFFIX_MATCH_LENGTH = 40
"""Number of trailing folded characters that must match. A shorter reply must match in full."""
_MAX_LINES = 20_000
"""Maximum lines scanned from the end of a transcript."""


@dataclass(frozen=True, slots=True)
class TranscriptReplyRules:
    """The transcript's location and the selectors for agent text (`said`) and user text (`told`)."""

    agent_text: JsonSelector
    user_text: JsonSelector
    file: str = ""


def extract_transcript_reply(
    data: bytes, text: str, shown: str, rules: TranscriptReplyRules, *, partial: bool = False
) -> str | None:
    """Return the agent's text after the prompt `text`, or None if its ending does not match `shown`.

    Set `partial` if `data` may start in the middle of a line.
    """
    expected = fold_text(text)
    lines = [line for line in data.split(b"\n")[1 if partial else 0 :] if line.strip()]
    parts: list[str] = []
    for number, line in enumerate(reversed(lines[-_MAX_LINES:])):
        document = parse_transcript_line(line)
        if document is None:
            if number == 0:
                continue  # the last line may still be being written
            return None
        user_text = rules.user_text.extract([document])
        if user_text is not None and expected and fold_text(user_text) == expected:
            return _join_if_matching(parts[::-1], shown)
        agent_text = rules.agent_text.extract([document])
        if agent_text is not None and agent_text.strip():
            parts.append(agent_text.strip("\n"))
    return None


def _join_if_matching(replies: list[str], shown: str) -> str | None:
    if not replies:
        return None
    last, seen = fold_text(replies[-1]), fold_text(shown)
    matched = 0
    for one, other in zip(reversed(last), reversed(seen), strict=False):
        if one != other:
            break
        matched += 1
    return "\n\n".join(replies) if 0 < min(len(last), len(seen), SUFFIX_MATCH_LENGTH) <= matched else None
