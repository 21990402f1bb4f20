"""Locate an agent's log files and read the records appended to them."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from oah.adapters.agents.logs.locations import confine_record, locate_records
from oah.core.dialogue.transcripts.resume_rules import REF_PLACEHOLDER, extract_ref_from_path
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.files.confined import ConfinedFile
from oah.ports.agent import AgentSpec

STDOUT_FILE = "answer"
"""The scratch file that receives a headless program's standard output."""
MAX_READ_BYTES = 32 * 1024 * 1024
_MAX_FILES = 50_000


class LogFiles:
    """Finds the log files of one agent from its profile's glob patterns.

    `root` names the variable that moves the logs, and their default directory, as in `AGENT_HOME=.agent`.
    """

    def __init__(self, spec: AgentSpec, scratch: Path, root: str) -> None:
        self._spec = spec
        self._scratch = scratch
        variable, _, directory = root.partition("=")
        self._root = (variable, directory)
        self.shared = os.path.isabs(spec.env.get(variable, ""))
        """Whether the logs are outside the session's home, where other conversations may also be."""

    def find(self, patterns: Iterable[str], ref: str | None = None) -> dict[ConfinedFile, int]:
        """Return the matching files and their sizes. `ref` restricts them to one conversation."""
        sizes = {}
        for root, pattern in map(self._resolve, patterns):
            with suppress(OSError):
                for path in itertools.islice(root.glob(pattern.replace(REF_PLACEHOLDER, ref or "*")), _MAX_FILES):
                    file = self._confine(root, path.relative_to(root).as_posix())
                    with suppress(FileNotFoundError):
                        sizes[file] = path.lstat().st_size
        return sizes

    def is_moved(self, file: ConfinedFile) -> bool:
        """Return whether a file is below the session's own `HOME` or XDG directory, which others may share."""
        return file.root != Path(self._spec.home) and str(file.root) in self._spec.moved_directories.values()

    def ref_of(self, file: ConfinedFile, patterns: Iterable[str]) -> str | None:
        """Return the conversation reference in a file's path, if it has one."""
        refs = (extract_ref_from_path(self._resolve(pattern)[1], file.name) for pattern in patterns)
        return next(filter(None, refs), None)

    def _resolve(self, pattern: str) -> tuple[Path, str]:
        pattern = pattern.replace("{stdout}", "{scratch}/" + STDOUT_FILE)
        if pattern.startswith("{scratch}/"):
            return self._scratch, pattern.removeprefix("{scratch}/")
        return locate_records(self._spec, pattern, self._root)

    def _confine(self, root: Path, name: str) -> ConfinedFile:
        if root == self._scratch:
            return ConfinedFile(root, name, self._spec.uid, self._spec.gid)
        return confine_record(self._spec, root, name)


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
