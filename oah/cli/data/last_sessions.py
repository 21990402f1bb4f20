"""Record the sessions that `oah exec` has last used in a directory. A read-only home only loses the records."""

import hashlib
import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

from oah.core.model.storage.path_moves import PathMoves
from oah.files.atomic import write_atomic
from oah.runtime.project_data import state_directory

_MAX_TERMINALS = 20


class LastSessions:
    """The records of one directory on one server, which is named by its data directory or its URL."""

    def __init__(self, server: str, directory: str) -> None:
        name = hashlib.sha256(os.fsencode(f"{server}\0{directory}")).hexdigest()[:32]
        self._subject = {"server": server, "directory": directory}
        self._elsewhere = _records_directory() / name
        self._details = self._elsewhere.with_suffix(".json")

    def read_elsewhere(self) -> str:
        """Return the last session that was started here but works elsewhere, or an empty text."""
        try:
            return self._elsewhere.read_text(encoding="ascii", errors="replace")
        except OSError:
            return ""

    def read_terminals(self) -> dict[str, str]:
        """Return the last session of each recent terminal."""
        return dict(_read_details(self._details).get("terminals", {}))

    def add(self, session_id: str, *, elsewhere: bool, terminal: str | None) -> None:
        """Record a session as the latest one of `terminal`, if there is a terminal.

        `elsewhere` means that the server cannot find the session by this directory. The session is then also recorded
        for `read_elsewhere`.
        """
        terminals = self.read_terminals()
        if terminal is not None:
            terminals.pop(terminal, None)
            terminals[terminal] = session_id
        if elsewhere or terminal is not None:
            self._write(session_id if elsewhere else "", terminals)

    def take_over(self, other: LastSessions) -> None:
        """Move the records of `other` to this directory and server."""
        if other._elsewhere != self._elsewhere and (other.read_elsewhere() or other.read_terminals()):
            self._write(other.read_elsewhere(), other.read_terminals())
            with suppress(OSError):
                other._elsewhere.unlink(missing_ok=True)
                other._details.unlink(missing_ok=True)

    def _write(self, elsewhere: str, terminals: dict[str, str]) -> None:
        recent = dict(list(terminals.items())[-_MAX_TERMINALS:])
        with suppress(OSError):
            self._details.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomic(self._details, json.dumps({**self._subject, "terminals": recent}))
            if elsewhere:
                self._elsewhere.write_text(elsewhere, encoding="ascii")


def relocate_records(project: Path, data_dir: Path, moves: PathMoves) -> None:
    """Keep the records of a project that has moved, or whose data has."""
    server = moves.find_origin(str(data_dir))
    details = map(_read_details, _records_directory().glob("*.json"))
    directories = {each["directory"] for each in details if each.get("server") == server}
    # The records of 0.4.0 do not name their directory.
    directories |= {moves.find_origin(str(project)), moves.find_origin(os.getcwd())}
    for directory in directories:
        LastSessions(str(data_dir), moves.apply(directory)).take_over(LastSessions(server, directory))


def _records_directory() -> Path:
    return state_directory() / "last-session"


def _read_details(path: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(path.read_bytes()))
    except OSError, ValueError, TypeError:
        return {}
