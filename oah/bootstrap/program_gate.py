"""Decide at worker startup which installed agent programs can be served."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from oah.adapters.pty.version_probe import ProgramInfo, VersionProbe
from oah.core.dialogue.config.profile import Profile
from oah.errors import OahError

_CHECK_TIMEOUT = timedelta(seconds=45)
_CONCURRENCY = 4
_log = logging.getLogger(__name__)


def find_unusable_programs(
    profiles: Sequence[Profile], *, path: str, data_dir: Path, check_new_versions: bool
) -> dict[str, str]:
    """Return the profiles whose program is missing or fails its check, with the reason for each."""
    probe = VersionProbe(path, memory=data_dir / "programs.json")
    if not check_new_versions:
        return {profile.name: fault for profile in profiles if (fault := probe.locate(profile).fault)}
    programs = probe.probe_all(profiles)

    def find_fault(profile: Profile) -> str | None:
        program = programs[profile.name]
        if program.fault is not None:
            return program.fault
        if "check" in profile.tables:
            is_tested = program.version is not None and program.known and program.mismatch is None
            return None if is_tested else _check_behaviour(profile, program, path, data_dir / "checked-programs")
        if program.mismatch is not None:
            _log.warning("agent %s: %s", profile.name, program.mismatch)
        return program.mismatch

    with ThreadPoolExecutor(_CONCURRENCY, thread_name_prefix="agent-check") as pool:
        faults = zip(profiles, pool.map(find_fault, profiles), strict=True)
        return {profile.name: fault for profile, fault in faults if fault is not None}


def _check_behaviour(profile: Profile, program: ProgramInfo, path: str, passes: Path) -> str | None:
    """Run the mock model check, unless this version has passed it with this profile.

    Only a wrong result withdraws a profile. A timeout may be due to load, and a user can answer a new dialog.
    """
    from oah.bootstrap.agent_check import AgentCheckOptions, run_agent_check

    identity = repr((program.version, profile.argv, profile.env, profile.tables))
    marker = passes / f"{profile.name}-{hashlib.sha256(identity.encode()).hexdigest()[:16]}"
    if program.version is not None and marker.exists():
        return None
    _log.info("agent %s: checking version %s against a mock model", profile.name, program.version)
    try:
        report = run_agent_check(profile, AgentCheckOptions(path=path, patience=_CHECK_TIMEOUT), program)
    except (OahError, OSError) as error:
        _log.warning("agent %s: the check could not run: %s", profile.name, error)
        return None
    if report.fault is None:
        with suppress(OSError):
            passes.mkdir(parents=True, exist_ok=True)
            marker.touch()
        return None
    reason = f"version {program.version} failed `oah agent check {profile.name}`: {report.reason}"
    _log.warning("agent %s: %s", profile.name, reason)
    return reason if report.wrong_result else None
