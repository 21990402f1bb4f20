"""Find a directory's last conversation for `oah exec --continue`."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from oah.cli.commands.work.changes import is_discarded
from oah.cli.connection import is_inside_run
from oah.errors import NotFound

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core import documents

_RECENT_RUNS = 50


class Conversations:
    """The sessions of the current directory on one server, which `server` names.

    A local server knows the sessions that work in the directory, including those from the console. The last session
    that was started here but works elsewhere, such as in a worktree, is recorded in the user's state directory.
    """

    def __init__(self, client: Client, server: str, *, local: bool) -> None:
        self._client, self._local, self._directory = client, local, os.getcwd()
        state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
        name = hashlib.sha256(os.fsencode(f"{server}\0{self._directory}")).hexdigest()[:32]
        self._record = state / "oah/last-session" / name

    def remember(self, session: documents.Session) -> None:
        """Record a session that the server would not find by this directory. A read-only home only loses the record."""
        if not (is_inside_run() or (self._local and session["cwd"] == self._directory)):
            with suppress(OSError):
                self._record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._record.write_text(session["id"], encoding="ascii")

    def find_last(self, *, agent: str | None, workspace: str | None) -> documents.Session:
        """Return the session with the latest prompt. Raises NotFound."""
        candidates: list[tuple[str, documents.Session]] = []
        if self._local:
            runs = self._client.runs(cwd=self._directory, agent=agent, workspace=workspace, limit=_RECENT_RUNS)
            if run := next((each for each in runs if not each["parent_run_id"]), None):
                session = self._client.session(run["session_id"])
                if session["cwd"] == self._directory:  # A server of 0.3.0 or earlier ignores the filter.
                    candidates.append((run["created_at"], session))
        with suppress(OSError, NotFound):
            recorded = self._record.read_text(encoding="ascii", errors="replace")
            for run in (
                self._client.runs(session=recorded, agent=agent, workspace=workspace, limit=1) if recorded else ()
            ):
                candidates.append((run["created_at"], self._client.session(recorded)))
        candidates = [each for each in candidates if not is_discarded(each[1])]
        if not candidates:
            raise describe_missing_conversation(agent)
        return max(candidates, key=lambda candidate: candidate[0])[1]


def describe_missing_conversation(agent: str | None) -> NotFound:
    """Build the error for `--continue` in a directory without a conversation."""
    return NotFound(
        f"there is no conversation{f' with {agent}' if agent else ''} to continue in {os.getcwd()}",
        hint="leave out --continue to start one, or name one from `oah session list` with --session",
    )
