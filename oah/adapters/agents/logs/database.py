"""Read turn records from a program that logs to SQLite."""

import logging
import time

from oah.adapters.agents.host.sandbox.file_server import DEADLINE_SECONDS, query_database
from oah.adapters.agents.logs.files import LogFiles
from oah.core.dialogue.config.signals import Signal, SignalRules
from oah.core.dialogue.transcripts.validation import parse_transcript_line
from oah.files.confined import ConfinedFile

_log = logging.getLogger(__name__)


class DatabaseSource:
    """Runs the profile's query and reports new or changed rows.

    SQLite opens a database and its journals by path, so the query runs in the session's sandbox, also for the home.
    """

    ref: str | None = None

    def __init__(self, logs: LogFiles, rules: SignalRules, prompt: str) -> None:
        self._logs = logs
        self._rules = rules
        self._parameters = {"since": time.time(), "prompt": prompt}
        self._seen: set[int] = set()

    def read(self) -> list[Signal]:
        """Return the new events. A missing or locked database has none."""
        signals: list[Signal] = []
        deadline = time.monotonic() + DEADLINE_SECONDS
        for file in self._logs.find([self._rules.database]):
            for row in self._query(file) if time.monotonic() < deadline else ():
                if hash(row) not in self._seen:
                    self._seen.add(hash(row))
                    signals += self._rules.extract(parse_transcript_line(row.encode()) or {})
        return signals

    def _query(self, file: ConfinedFile) -> list[str]:
        place = self._logs.files.reach(file.directory.root)
        try:
            return place.call(query_database, file.name, place.owner, self._rules.query, self._parameters)
        except OSError as error:
            _log.debug("cannot read %s: %s", file.path, error)
            return []
