"""Read turn records from a program that logs to SQLite."""

from __future__ import annotations

import logging
import sqlite3
import time
from contextlib import closing

from oah.adapters.agents.logs.files import MAX_READ_BYTES, LogFiles
from oah.core.dialogue.config.signals import Signal, SignalRules
from oah.core.dialogue.transcripts.validation import parse_transcript_line

_QUERY_SECONDS = 2.0
_log = logging.getLogger(__name__)


class DatabaseSource:
    """Runs the profile's query on a read-only connection and reports new or changed rows."""

    ref: str | None = None

    def __init__(self, files: LogFiles, rules: SignalRules, prompt: str) -> None:
        self._files, self._rules = files, rules
        self._parameters = {"since": time.time(), "prompt": prompt}
        self._seen: set[int] = set()

    def read(self) -> list[Signal]:
        """Return the new events. A missing or locked database has none."""
        signals: list[Signal] = []
        for file in self._files.find([self._rules.database]):
            try:
                file.open().close()  # SQLite opens by path, so check for links and the owner first.
                self._query(f"{file.path.absolute().as_uri()}?mode=ro", signals)
            except (OSError, sqlite3.Error) as error:
                _log.debug("cannot read %s: %s", file.path, error)
        return signals

    def _query(self, uri: str, signals: list[Signal]) -> None:
        deadline = time.monotonic() + _QUERY_SECONDS
        with closing(sqlite3.connect(uri, uri=True, timeout=0.1)) as connection:
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_READ_BYTES)
            connection.set_progress_handler(lambda: time.monotonic() > deadline, 1_000)
            connection.execute("PRAGMA trusted_schema = OFF")
            for row in connection.execute(self._rules.query, self._parameters):
                if hash(row) not in self._seen:
                    self._seen.add(hash(row))
                    signals += self._rules.extract(parse_transcript_line(str(row[0]).encode()) or {})
