"""Tests for locating agent programs and checking their versions."""

import os
from datetime import timedelta
from pathlib import Path

from oah.adapters.agents.version_probe import VersionProbe
from oah.bootstrap.worker import build_profile_checks, find_unusable_profiles
from oah.core.dialogue.config.profile import Profile
from oah.settings import Settings
from oah.worker.profile_checks import PENDING
from tests.support.samples.profiles import parse_profile
from tests.support.waiting import eventually

SHORT = timedelta(seconds=1)


def _profile(name: str, *, known: str = "1.2.") -> Profile:
    return parse_profile(
        f'name = "{name}"\nkind = "screen"\nargv = ["{name}"]\n[version]\nargv = ["{name}", "--version"]\n'
        f'known = ["{known}"]\n[screen.composer]\nstart = ">"\n',
        source=name,
    )


def _program(directory: Path, name: str, script: str) -> None:
    path = directory / name
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def test_program_version_is_detected(tmp_path: Path) -> None:
    _program(tmp_path, "agent", 'echo "agent version 1.2.3"')
    found = VersionProbe(f"{tmp_path}:/usr/bin:/bin").probe(_profile("agent"))
    assert (found.version, found.fault, found.mismatch) == ("1.2.3", None, None)
    assert found.path == str(tmp_path / "agent")


def test_a_version_that_is_not_known_is_a_mismatch(tmp_path: Path) -> None:
    _program(tmp_path, "agent", "echo 1.3.0")
    found = VersionProbe(f"{tmp_path}:/usr/bin:/bin").probe(_profile("agent"))
    assert found.fault is None
    assert found.mismatch == "version 1.3.0; the profile was made for 1.2."


def test_a_missing_program_is_a_fault(tmp_path: Path) -> None:
    assert VersionProbe(str(tmp_path)).probe(_profile("agent")).fault == "program 'agent' not found on the PATH"


def test_slow_or_failing_version_check_yields_no_version(tmp_path: Path) -> None:
    _program(tmp_path, "slow", "sleep 60; echo 1.2.3")
    _program(tmp_path, "dumb", "exit 3")
    found = VersionProbe(f"{tmp_path}:/usr/bin:/bin").probe_all([_profile("slow"), _profile("dumb")], within=SHORT)
    assert [found[name].version for name in ("slow", "dumb")] == [None, None]
    assert [found[name].mismatch for name in ("slow", "dumb")] == [None, None]


def test_version_is_cached_until_file_changes(tmp_path: Path) -> None:
    memory, calls_file = tmp_path / "programs.json", tmp_path / "asked"
    _program(tmp_path, "agent", f"echo x >> {calls_file}; echo 1.2.3")
    path = f"{tmp_path}:/usr/bin:/bin"
    for _ in range(3):
        found = VersionProbe(path, memory=memory).probe_all([_profile("agent")], within=timedelta(seconds=10))
        assert found["agent"].version == "1.2.3"
    assert calls_file.read_text().count("x") == 1
    _program(tmp_path, "agent", "echo 1.4.0")
    os.utime(tmp_path / "agent", ns=(1, 1))
    assert VersionProbe(path, memory=memory).probe(_profile("agent")).version == "1.4.0"


def test_missing_or_unsupported_programs_are_withdrawn(tmp_path: Path) -> None:
    for name, version in (("good", "1.2.9"), ("new", "2.0.0")):
        _program(tmp_path, name, f"echo {version}")
    catalogue = {name: _profile(name) for name in ("good", "new", "gone")}

    def withdrawn(check: str) -> set[str]:
        settings = Settings(
            data_dir=tmp_path / "d",
            worker={"path": f"{tmp_path}:/usr/bin:/bin", "check_profiles": check},  # type: ignore[arg-type]
        )
        checks = build_profile_checks(settings, list(catalogue.values()))
        checks.start(lambda: None)
        eventually(lambda: PENDING not in checks.unserved.values(), within=60)
        return {*find_unusable_profiles(settings, catalogue, tuple(catalogue)), *checks.unserved}

    assert withdrawn("version") == {"new", "gone"}
    assert withdrawn("program") == {"gone"}
    assert withdrawn("off") == set()
