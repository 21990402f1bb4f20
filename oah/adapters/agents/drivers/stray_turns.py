"""Account for stray turns, which a program starts by itself between runs.

The record is a file in the session's home, so that it outlasts the process. The session's next turn reports it.
"""

import json
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace

from oah.adapters.agents.logs.reader import SignalReader
from oah.adapters.agents.session_files import open_home
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage, sum_usage
from oah.ports.agent import AgentSpec, TurnResult
from oah.ports.telemetry import Telemetry

STRAY_TURN_WARNING = (
    "the agent began to work between runs, for example because a background command ended, and OAH interrupted it; "
    "this run's usage includes those tokens, but no diff has the changes that it made"
)
_FILE = ".oah-stray-turns.json"
_MAX_BYTES = 4096
_log = logging.getLogger(__name__)


class StrayTurns:
    """Records the usage of stray turns, which an agent process starts by itself between runs.

    `measure` returns the priced usage of the calls in a log.
    """

    def __init__(self, spec: AgentSpec, telemetry: Telemetry, measure: Callable[[TurnLog], Usage]) -> None:
        self._spec = spec
        self._telemetry = telemetry
        self._measure = measure
        self._file = open_home(spec).file(_FILE)
        self._signals: SignalReader | None = None
        self._known_begins = 0
        self._has_unmeasured_turns = False

    def follow(self, signals: SignalReader | None) -> None:
        """Take over the reader of a finished turn, so that later records count as stray."""
        self._signals = signals
        self._known_begins = 0
        if signals is not None:
            signals.log = TurnLog()

    def poll_log(self, *, force: bool) -> bool:
        """Return whether the program has logged the beginning of a turn since the last call."""
        if self._signals is None:
            return False
        self._signals.read(force=force)
        known, self._known_begins = self._known_begins, self._signals.log.begins
        return self._known_begins > known

    def record(self) -> None:
        """Record that a stray turn has begun."""
        _log.warning("session %s: its agent began a turn between runs", self._spec.session_id)
        self._telemetry.count("oah_agent_stray_turns_total", profile=self._spec.profile)
        self._has_unmeasured_turns = True
        self._add(UNKNOWN_USAGE)

    def record_usage(self) -> None:
        """Add the usage of the stray turns to their record.

        A program logs tokens late, so call this just before the next turn or the program's exit.
        """
        signals, self._signals = self._signals, None
        if self._has_unmeasured_turns and signals is not None:
            signals.read(force=True)
            self._add(self._measure(signals.log))
        self._has_unmeasured_turns = False

    def report(self, result: TurnResult) -> TurnResult:
        """Add the usage of recorded stray turns and a warning to a turn's result, and delete the record."""
        usage = self._read()
        if usage is None:
            return result
        with suppress(OSError):
            self._file.remove()
        return replace(result, usage=sum_usage([result.usage, usage]), warnings=(*result.warnings, STRAY_TURN_WARNING))

    def _add(self, usage: Usage) -> None:
        total = sum_usage([self._read() or UNKNOWN_USAGE, usage])
        try:
            self._file.replace(json.dumps(asdict(total)).encode())
        except OSError as error:
            _log.warning("session %s: cannot record a turn between runs: %s", self._spec.session_id, error)

    def _read(self) -> Usage | None:
        """Return the recorded usage. The agent can edit the file, so damaged content counts as unknown usage."""
        try:
            return Usage(**json.loads(self._file.read(_MAX_BYTES))).sanitized()
        except OSError:
            return None
        except ValueError, TypeError, RecursionError:
            return UNKNOWN_USAGE
