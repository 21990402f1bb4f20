"""Find out whether a failed start is the worker's fault, by repeating it without the session's settings."""

import logging
import re
import shutil
from collections.abc import Mapping
from datetime import timedelta

from oah.adapters.agents.version_probe import explain_failed_start
from oah.core.dialogue.config.profile import Profile
from oah.core.model.runs.error_owners import Need, get_fault
from oah.errors import OahError
lazy from oah.bootstrap.sessions.agent_check import AgentCheckOptions, run_agent_check

log = logging.getLogger(__name__)

_TIMEOUT = timedelta(seconds=45)
_CANNOT_RUN = re.compile(r"status 12[67]\b|^cannot execute ")
_HAS_EXITED = re.compile(r"^the program (exited|ended) ")


class StartCheck:
    """Tests whether an agent program or git can still start from the search path `path`.

    A worker that never had git does not count as broken without it.
    """

    def __init__(self, profiles: Mapping[str, Profile], path: str) -> None:
        self._profiles = profiles
        self._path = path
        self._had_git = shutil.which("git", path=path) is not None

    def __call__(self, name: str, code: str) -> str | None:
        """Return the worker's fault behind an error code, or None if the check does not prove one."""
        if name not in self._profiles:
            return None
        if get_fault(code).needs is Need.GIT:
            return explain_failed_start("git", self._path) if self._had_git else None
        try:
            return self._check_program(self._profiles[name])
        except (OahError, OSError) as error:
            log.warning("agent %s: the check could not run: %s", name, error)
            return None

    def _check_program(self, profile: Profile) -> str | None:
        """Start the program. A timeout may be due to load, so it proves nothing.

        Without a `[check]` table, the program may need a session's variables. Then only a failure to run counts.
        """
        report = run_agent_check(profile, AgentCheckOptions(path=self._path, timeout=_TIMEOUT))
        if report.ready_seconds is not None or report.reason is None:
            return None
        cannot_run = report.fault == "program_not_found" or _CANNOT_RUN.search(report.reason)
        is_proven = cannot_run or ("check" in profile.tables and _HAS_EXITED.search(report.reason))
        return " ".join(report.reason.split())[:300] if is_proven else None
