"""Record the sessions that get a user's keys and rules.

Anyone who can create a session can choose its pool and metadata, so neither proves that it came from `oah exec`. Only
the user can write to the data directory.
"""

import hashlib
import json
import os
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from oah.core.model.sessions.user_environment import EnvironmentChoice
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.files.atomic import write_atomic


class ExecRecords:
    """One file for each session of `oah exec`, and one for each private pool that names the pool's first session."""

    def __init__(self, data_dir: Path) -> None:
        self._directory = data_dir / "exec-sessions"

    def add(self, session_id: str, pool: str) -> None:
        """Record a session. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        (self._directory / session_id).touch()
        if is_exec_pool(pool) and self.find_session(pool) is None:
            (self._directory / pool).write_text(session_id, encoding="ascii")

    def set_environment(self, session_id: str, choice: EnvironmentChoice) -> None:
        """Store a recorded session's environment. Raises OSError."""
        write_atomic(self._directory / session_id, json.dumps(asdict(choice)))

    def get_environment(self, session_id: str) -> EnvironmentChoice:
        """Return a session's environment, which is clean unless another was stored."""
        try:
            stored = json.loads((self._directory / session_id).read_text(encoding="ascii"))
        except FileNotFoundError, ValueError:
            return EnvironmentChoice()
        return EnvironmentChoice(
            mode=stored["mode"],
            passed=tuple(stored["passed"]),
            owner=stored.get("owner", ""),
            is_owner_stored=stored.get("is_owner_stored", False),
        )

    def add_file(self, session_id: str, digest: str, path: Path) -> None:
        """Allow a session's runs to read an attachment from `path`, by storing a link under its digest.

        Raises OSError.
        """
        link = self.locate_file(session_id, digest)
        link.unlink(missing_ok=True)
        link.symlink_to(path)

    def locate_file(self, session_id: str, digest: str) -> Path:
        """Return the link that `add_file` creates."""
        return self._directory / f"{session_id}.{digest}"

    def grant_users_view(self, session_id: str) -> None:
        """Let a session without the user's keys see that user's temporary files and processes. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        (self._directory / f"{session_id}.view").touch()

    def has_users_view(self, session_id: str) -> bool:
        """Return whether `grant_users_view` has recorded a session."""
        return os.path.exists(self._directory / f"{session_id}.view")

    def set_umask(self, session_id: str, umask: int) -> None:
        """Store the umask of a session's latest command. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        write_atomic(self._directory / f"{session_id}.umask", f"{umask:03o}", durable=False)

    def find_umask(self, session_id: str) -> int | None:
        """Return the umask that `set_umask` has stored, if any."""
        try:
            return int((self._directory / f"{session_id}.umask").read_text(encoding="ascii"), 8)
        except FileNotFoundError, ValueError:
            return None

    def mark_typed(self, run_id: str) -> None:
        """Record that a person has typed a run's command in a terminal. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        (self._directory / f"{run_id}.typed").touch()

    def mark_attended(self, session_id: str) -> None:
        """Record that a person has started a session in a terminal. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        write_atomic(self._directory / f"{session_id}.attended", "each typed run has its own record\n")

    def add_typed_prompt(self, session_id: str, prompt: str) -> None:
        """Record that a person has typed all of a prompt. Call this before submitting it. Raises OSError."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        self._locate_prompt(session_id, prompt).touch()

    def has_typed_prompt(self, session_id: str, prompt: str) -> bool:
        """Return whether `add_typed_prompt` has recorded exactly this text for the session."""
        return os.path.exists(self._locate_prompt(session_id, prompt))

    def _locate_prompt(self, session_id: str, prompt: str) -> Path:
        return self._directory / f"{session_id}.{hashlib.sha256(prompt.encode(errors='replace')).hexdigest()}.prompt"

    def is_attended(self, session_id: str, run_id: str) -> bool:
        """Return whether a person has typed a run's command in a terminal.

        Release 0.7.0 recorded only the session, with an empty file. That record counts for all of the session's runs.
        """
        with suppress(OSError):
            if (self._directory / f"{session_id}.attended").stat().st_size == 0:
                return True
        return os.path.exists(self._directory / f"{run_id}.typed")

    def remove(self, session_id: str) -> None:
        """Delete a session's records as far as possible."""
        for path in (self._directory / session_id, *self._directory.glob(f"{session_id}.*")):
            with suppress(OSError):
                path.unlink()

    def exist(self) -> bool:
        """Return whether any session was recorded."""
        return self._directory.is_dir()

    def has(self, session_id: str) -> bool:
        """Return whether a session was recorded."""
        return (self._directory / session_id).is_file()

    def find_session(self, pool: str) -> str | None:
        """Return the ID of the session for which `oah exec` created a private pool."""
        try:
            return (self._directory / pool).read_text(encoding="ascii") or None
        except FileNotFoundError:
            return None
