"""Keep the keys and rules of `oah exec` sessions in a supervisor's memory, for the workers that ask for them."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from oah.cli.supervisor.session_workers import IDLE_SECONDS, START_SECONDS, WorkerRequest
from oah.cli.supervisor.stack import StackPlan
from oah.core.model.user_environment import USER_SECRET
from oah.errors import AgentError, Unavailable

if TYPE_CHECKING:
    from oah.core import documents

_REMEMBERED_SESSIONS = 1_000


class CallerCache:
    """Thread-safe. A session has the variables of its last command, or else those of the supervisor."""

    def __init__(
        self,
        plan: StackPlan,
        get_session: Callable[[str], documents.Session],
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._plan, self._get_session, self._clock = plan, get_session, clock
        self._lock = threading.Lock()
        self._requests: dict[str, tuple[WorkerRequest, float]] = {}

    def remember(self, request: WorkerRequest) -> None:
        """Use a command's variables and secrets for its session's next runs."""
        with self._lock:
            self._requests.pop(request.session["id"], None)
            self._store(request)

    def get_variables(self, session_id: str) -> Mapping[str, str | None]:
        """Return the variables of the session's last command, or none."""
        entry = self._requests.get(session_id)
        return entry[0].variables if entry else {}

    def read_secrets(self, session_id: str) -> Mapping[str, str]:
        """Return the session's secrets, with rules that are at most minutes old. Raises AgentError or Unavailable."""
        entry = self._requests.get(session_id)
        if entry is None or self._clock() - entry[1] > IDLE_SECONDS:
            session, variables = self._get_session(session_id), self.get_variables(session_id)
            secrets = dict(self._load(session, variables))
            if entry is not None and entry[0].secrets:  # The supervisor does not have the last command's shell.
                secrets.pop(USER_SECRET, None)
                if USER_SECRET in entry[0].secrets:
                    secrets[USER_SECRET] = entry[0].secrets[USER_SECRET]
            request = WorkerRequest(session=session, variables=variables, secrets=secrets)
            with self._lock:
                if self._requests.get(session_id) is entry:  # Otherwise, a command has brought newer ones.
                    self._store(request)
                entry = self._requests[session_id]
        return entry[0].secrets or {}

    def _store(self, request: WorkerRequest) -> None:
        self._requests[request.session["id"]] = request, self._clock()
        if len(self._requests) > _REMEMBERED_SESSIONS:
            del self._requests[next(iter(self._requests))]

    def _load(self, session: documents.Session, variables: Mapping[str, str | None]) -> Mapping[str, str]:
        env = {name: value for name, value in {**self._plan.environment(), **variables}.items() if value is not None}
        command = [sys.executable, "-P", "-m", "oah.cli.caller_secrets", str(self._plan.data_dir)]
        try:
            done = subprocess.run(
                command,
                input=json.dumps(session).encode(),
                stdout=subprocess.PIPE,
                env=env,
                timeout=START_SECONDS,
                check=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            raise Unavailable(f"cannot read the user's settings for session {session['id']}: {error}") from error
        reply = json.loads(done.stdout)
        if "error" in reply:
            raise AgentError(reply["error"], code="secret_missing", hint=reply["hint"])
        return dict(reply["secrets"])
