"""Keep the callers' keys in a supervisor's memory, for the workers that ask for them."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from oah.cli.supervisor.control import Handover
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.errors import AgentError, Unavailable

if TYPE_CHECKING:
    from oah.core import documents

FRESH_SECONDS = 300
"""The age at which a caller's cached keys are read again, because the user may have changed their rules."""
_REMEMBERED_SESSIONS = 1_000
_READ_SECONDS = 120

Variables = Mapping[str, str | None]


@dataclass(frozen=True, slots=True, eq=False)
class _Entry:
    """A session's cached provider keys, and the environment variables from which they can be read again.

    `command` has the keys as `oah exec` originally sent them, if it did.
    """

    variables: Variables = field(repr=False)
    caller_keys: CallerKeys | None = None
    read_at: float = 0.0
    command: CallerKeys | None = None


class CallerKeyCache:
    """Thread-safe cache of the provider keys that each session gets from its caller.

    The keys are read from the variables of the session's last `oah exec`, or else from those passed to `offer`. `read`
    builds the keys that some variables give a session.
    """

    def __init__(
        self, read: Callable[[str, Variables], CallerKeys], *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._read = read
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: dict[str, _Entry] = {}
        self._shell: Variables | None = None

    def remember(self, handover: Handover) -> None:
        """Use a command's keys for its session's next runs."""
        entry = _Entry(handover.variables, handover.caller_keys, self._clock(), command=handover.caller_keys)
        with self._lock:
            self._store(handover.session["id"], entry)

    def offer(self, shell: Variables, session_id: str | None = None) -> None:
        """Use a shell's variables for the sessions that have no variables from `oah exec`.

        With `session_id`, they apply to that session. They then apply to the others only if no shell was offered
        before.
        """
        with self._lock:
            if session_id is None or self._shell is None:
                self._shell = shell
            if session_id is not None and self._entries.get(session_id, _Entry({})).command is None:
                self._store(session_id, _Entry(shell))

    def knows(self, session_id: str) -> bool:
        """Return whether a session has variables of its own."""
        return session_id in self._entries

    def get_path(self, session_id: str) -> str:
        """Return the `PATH` of the session's caller, or an empty text."""
        entry = self._entries.get(session_id) or _Entry(self._shell or {})
        return entry.variables.get("PATH") or ""

    def find(self, session_id: str, *, may_reload: bool) -> CallerKeys | None:
        """Return the session's caller keys, or None if it has no caller. Raises AgentError or Unavailable.

        With `may_reload`, cached keys that are older than `FRESH_SECONDS` are read again.
        """
        with self._lock:
            if session_id not in self._entries and self._shell is not None:
                self._store(session_id, _Entry(self._shell))
            entry = self._entries.get(session_id)
        if entry is None:
            return None
        if entry.caller_keys is not None and not (may_reload and self._clock() - entry.read_at > FRESH_SECONDS):
            return entry.caller_keys
        caller_keys = self._read(session_id, entry.variables)
        if entry.command is not None:  # The variables are only a part of the command's shell.
            caller_keys = replace(caller_keys, user=entry.command.user)
        with self._lock:
            current = self._entries.get(session_id, entry)
            if current is entry:
                self._store(session_id, replace(entry, caller_keys=caller_keys, read_at=self._clock()))
        return caller_keys if current is entry else current.caller_keys or caller_keys

    def _store(self, session_id: str, entry: _Entry) -> None:
        self._entries.pop(session_id, None)
        self._entries[session_id] = entry
        if len(self._entries) > _REMEMBERED_SESSIONS:
            del self._entries[next(iter(self._entries))]


@dataclass(frozen=True, slots=True)
class CallerKeyReader:
    """Reads `CallerKeys` in a process with the caller's variables, which are applied to `environment`."""

    data_dir: Path
    environment: Mapping[str, str] = field(repr=False)
    get_session: Callable[[str], documents.Session]

    def __call__(self, session_id: str, variables: Variables) -> CallerKeys:
        """Return the session's caller keys. Raises AgentError or Unavailable."""
        env = {name: value for name, value in {**self.environment, **variables}.items() if value is not None}
        try:
            done = subprocess.run(
                [sys.executable, "-P", "-m", "oah.cli.caller_secrets", str(self.data_dir)],
                input=json.dumps(self.get_session(session_id)).encode(),
                stdout=subprocess.PIPE,
                env=env,
                timeout=_READ_SECONDS,
                check=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            raise Unavailable(f"cannot read the user's settings for session {session_id}: {error}") from error
        reply = json.loads(done.stdout)
        if "error" in reply:
            raise AgentError(reply["error"], code="secret_missing", hint=reply["hint"])
        return CallerKeys.decode(reply["secrets"])
