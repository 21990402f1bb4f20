"""Find the keys and rules of the user whose `oah exec` started a session."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from oah.core.model.ids import SessionId
from oah.core.model.session import Session
from oah.errors import NotFound
from oah.ports.store.protocol import Store
from oah.runtime.exec_records import ExecRecords


class Callers:
    """Gives a user's secrets only to a session that `oah exec` recorded as its own, and to its children and forks.

    The records are files in the data directory. `read_secrets` returns the secrets for a recorded session, or none if
    this worker cannot get them.
    """

    def __init__(self, store: Store, records: ExecRecords, read_secrets: Callable[[str], Mapping[str, str]]) -> None:
        self._store, self._records, self._read_secrets = store, records, read_secrets

    def find_secrets(self, session: Session) -> Mapping[str, str]:
        """Return the secrets by name, or none if the session has no caller. Raises AgentError or Unavailable."""
        if self._records.exist():
            for session_id in self._list_lineage(session):
                if self._records.has(session_id) and (secrets := self._read_secrets(session_id)):
                    return secrets
        return {}

    def _list_lineage(self, session: Session) -> Iterator[SessionId]:
        with suppress(NotFound):  # Retention has removed an ancestor.
            while True:
                yield session.id
                if session.home is not None and session.home.forked_from:
                    origin = SessionId(session.home.forked_from)
                elif session.parent_run_id is not None:
                    origin = self._store.runs.get_run(session.parent_run_id, session.workspace_id).session_id
                else:
                    return
                session = self._store.sessions.get_session(origin, session.workspace_id)
