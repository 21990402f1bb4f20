"""Locate an agent's log files and read the records appended to them."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.transcripts.resume_rules import REF_PLACEHOLDER, extract_ref_from_path
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.files.confined import ConfinedFile, Directory

STDOUT_FILE = "answer"
"""The scratch file that receives a headless program's standard output."""
MAX_READ_BYTES = 32 * 1024 * 1024
_MAX_FILES = 50_000


class LogFiles:
    """Finds the log files of one agent from its profile's glob patterns.

    `root` names the variable that moves the logs, and their default directory, as in `AGENT_HOME=.agent`.
    """

    def __init__(self, files: SessionFiles, root: str) -> None:
        self.files = files
        variable, _, directory = root.partition("=")
        self._root = (variable, directory)
        self.shared = os.path.isabs(files.spec.env.get(variable, ""))
        """Whether the logs are outside the session's home, where other conversations may also be."""

    def find(self, patterns: Iterable[str], ref: str | None = None) -> dict[ConfinedFile, int]:
        """Return the matching files and their sizes, except those behind a link. `ref` selects one conversation."""
        return {
            each.file: each.size
            for directory, pattern in map(self._resolve, patterns)
            for each in directory.find(pattern.replace(REF_PLACEHOLDER, ref or "*"), limit=_MAX_FILES)
            if each.name == each.file.name
        }

    def is_moved(self, file: ConfinedFile) -> bool:
        """Return whether a file is below the session's own `HOME` or XDG directory, which others may share."""
        return file.directory != self.files.home and file.directory in self.files.moved.values()

    def ref_of(self, file: ConfinedFile, patterns: Iterable[str]) -> str | None:
        """Return the conversation reference in a file's path, if it has one."""
        refs = (extract_ref_from_path(self._resolve(pattern)[1], file.name) for pattern in patterns)
        return next(filter(None, refs), None)

    def _resolve(self, pattern: str) -> tuple[Directory, str]:
        pattern = pattern.replace("{stdout}", "{scratch}/" + STDOUT_FILE)
        if pattern.startswith("{scratch}/"):
            return self.files.scratch, pattern.removeprefix("{scratch}/")
        return self.files.locate_records(pattern, self._root)


class FileTail:
    """Reads complete lines from an offset onwards. A line that is not a JSON object is split at its first space."""

    def __init__(self, file: ConfinedFile, offset: int) -> None:
        self.file, self._offset = file, offset
        self._word = self._previous_word = ""

    def read(self, limit: int = MAX_READ_BYTES) -> list[dict[str, Any]]:
        """Return the new records. An unreadable file has none."""
        try:
            with self.file.open() as file:
                size = file.seek(0, os.SEEK_END)
                self._offset = file.seek(min(self._offset, size))
                data = file.read(min(size - self._offset, limit))
        except OSError:
            return []
        *lines, unfinished = data.split(b"\n")
        self._offset += len(data) - (len(unfinished) if len(unfinished) < MAX_READ_BYTES else 0)
        return [parse_transcript_line(line) or self._split(line) for line in lines]

    def _split(self, line: bytes) -> dict[str, Any]:
        word, _, rest = line.decode(errors="replace").partition(" ")
        if word != self._word:
            self._word, self._previous_word = word, self._word
        return {"word": word, "rest": rest, "previous_word": self._previous_word}


def read_new_lines(files: Iterable[ConfinedFile], since: Mapping[str, int], *, limit: int) -> bytes:
    """Join the complete lines that follow each readable file's earlier size, up to `limit` bytes."""
    joined = b""
    for file in files:
        with suppress(OSError), file.open() as opened:
            opened.seek(since.get(file.path.name, 0))
            joined += opened.read(limit - len(joined))
        if len(joined) >= limit:
            break
        joined = joined[: joined.rfind(b"\n") + 1]
    return joined
