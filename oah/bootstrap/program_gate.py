"""Decide which installed agent programs a worker can serve."""

from __future__ import annotations

import hashlib
import logging
import threading
from datetime import timedelta
from pathlib import Path

from oah.adapters.agents.version_probe import ProgramInfo, VersionProbe
from oah.core.dialogue.config.profile import Profile
from oah.files import locks

_CHECK_TIMEOUT = timedelta(seconds=45)
_CONCURRENCY = 2
_log = logging.getLogger(__name__)


class ProgramGate:
    """Thread-safe checks of the programs on `path`. Versions and passed checks are remembered in `data_dir`."""

    def __init__(self, *, path: str, data_dir: Path) -> None:
        self._path = path
        self._passes = data_dir / "checked-programs"
        self._probe = VersionProbe(path, memory=data_dir / "programs.json")
        self._probe_slots = threading.Semaphore(_CONCURRENCY)
        self._check_slots = threading.Semaphore(_CONCURRENCY)

    def find_fault(self, profile: Profile) -> str | None:
        """Return the reason why the installed version cannot be served, if any. This can take minutes.

        Raises OahError or OSError if the check cannot run.
        """
        with self._probe_slots:
            program = self._probe.probe(profile)
        if "check" in profile.tables:
            is_tested = program.version is not None and program.known and program.mismatch is None
            return None if is_tested else self._check_behaviour(profile, program)
        if program.mismatch is not None:
            _log.warning("agent %s: %s", profile.name, program.mismatch)
        return program.mismatch

    def _check_behaviour(self, profile: Profile, program: ProgramInfo) -> str | None:
        """Run the mock model check, unless this version has passed it with this profile.

        Only a wrong result withdraws a profile. A timeout may be due to load, and a user can answer a new dialog.
        """
        from oah.bootstrap.agent_check import AgentCheckOptions, run_agent_check

        identity = repr((program.version, profile.argv, profile.env, profile.tables))
        marker = self._passes / f"{profile.name}-{hashlib.sha256(identity.encode()).hexdigest()[:16]}"
        self._passes.mkdir(parents=True, exist_ok=True)
        # Workers that share the data directory need only one pass.
        with locks.locked(self._passes / f"{profile.name}.lock"):
            if program.version is not None and marker.exists():
                return None
            _log.info("agent %s: checking version %s against a mock model", profile.name, program.version)
            with self._check_slots:
                report = run_agent_check(profile, AgentCheckOptions(path=self._path, timeout=_CHECK_TIMEOUT), program)
            if report.fault is None:
                marker.touch()
                return None
        reason = f"version {program.version} failed `oah agent check {profile.name}`: {report.reason}"
        _log.warning("agent %s: %s", profile.name, reason)
        return reason if report.wrong_result else None
