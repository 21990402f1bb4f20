"""Join the prompt of `oah exec` with piped text, and decide whether the program may expand `@path` in it."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

from oah.core.dialogue.input.mentions import escape_mentions, find_file_mentions, has_mention, normalize_name

TEXT_NOTICE = (
    "@path stays text, because only a prompt that you type on your own server, without piped input, expands it; "
    "pass --attach PATH to send that file"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecPrompt:
    """The text of one `oah exec`.

    Attributes:
        own: The prompt from the command line, a file or `-`.
        piped: The text from standard input that follows it.
        is_typed: Whether a person has typed the command in a terminal.
        is_command: Whether the run has `command`, with which the program expands every path.
    """

    own: str
    piped: str
    is_typed: bool
    is_command: bool

    @property
    def text(self) -> str:
        """The run's input. In a command, the paths in the piped text are escaped."""
        if not self.piped.strip():
            return self.own
        piped = escape_mentions(self.piped, _find_paths(self.piped)) if self.is_command else self.piped
        return f"{self.own}\n\n{piped}"

    def allow_paths(self, allow: Callable[[str], bool]) -> str | None:
        """Call `allow` with the text if a person has typed all of it. Return a notice if a path stays text."""
        if self.is_command or not has_mention(self.own):
            return None
        if self.is_typed and not self.piped.strip() and allow(self.text):
            return None
        return TEXT_NOTICE if _find_paths(self.own) else None


def _find_paths(text: str) -> list[int]:
    return find_file_mentions(text, cache(_list_names))


def _list_names(directory: str) -> frozenset[str] | None:
    try:
        return frozenset(map(normalize_name, os.listdir(directory)))
    except OSError:
        return None
