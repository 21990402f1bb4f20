"""Check that each profile's program is installed and has a version that the profile supports.

Versions are cached per executable file, because some programs take seconds to report them.
"""

import contextlib
import json
import logging
import os
import shutil
import subprocess
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.versions import extract_version, is_supported_version
from oah.files.atomic import write_atomic

VERSION_TIMEOUT = timedelta(seconds=20)
"""Timeout for one version command."""
_CONCURRENCY = 4
_MAX_OUTPUT_BYTES = 4_096
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramInfo:
    """Result of probing a profile's program.

    `program` is the command name, or None if OAH supplies the program. `path` is None if it was not found. `version` is
    None if it did not report one in time.
    """

    profile: str
    program: str | None = None
    path: str | None = None
    version: str | None = None
    known: tuple[str, ...] = ()

    @property
    def fault(self) -> str | None:
        """The reason the program cannot run on this machine, if any."""
        return (
            f"program {self.program!r} not found on the PATH"
            if self.program is not None and self.path is None
            else None
        )

    @property
    def mismatch(self) -> str | None:
        """A warning if the profile was not written for the installed version."""
        if self.version is None or is_supported_version(self.version, self.known):
            return None
        return f"version {self.version}; the profile was made for {', '.join(self.known)}"


class VersionProbe:
    """Find programs on a PATH and query their versions. The file `memory` optionally persists the versions."""

    def __init__(self, path: str, *, memory: Path | None = None) -> None:
        self._path = path
        self._cache_file = memory
        self._versions: dict[str, str] = _load_cache(memory)
        self._cache_lock = threading.Lock()
        self._probe_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)

    def probe(self, profile: Profile, *, timeout: timedelta = VERSION_TIMEOUT) -> ProgramInfo:
        """Find the profile's program and query its version."""
        found = self.locate(profile)
        if found.path is None:
            return found
        argv = _version_argv(profile)
        if not argv:
            return found
        key = _cache_key(found.path)
        with self._probe_locks[key]:  # profiles can share a program, and a probe can cost seconds of CPU
            version = self._versions.get(key)
            if version is None:
                version = _query_version(argv, found.path, {**_env(self._path), **profile.env}, timeout)
                with self._cache_lock:
                    self._versions[key] = version
                    self._save_cache()
        return ProgramInfo(
            profile=found.profile,
            program=found.program,
            path=found.path,
            version=version or None,
            known=found.known,
        )

    def probe_all(self, profiles: Iterable[Profile], *, within: timedelta = VERSION_TIMEOUT) -> dict[str, ProgramInfo]:
        """Probe all profiles concurrently. Each program has `within` to report its version."""
        with ThreadPoolExecutor(_CONCURRENCY, thread_name_prefix="programs") as pool:
            return {info.profile: info for info in pool.map(lambda each: self.probe(each, timeout=within), profiles)}

    def locate(self, profile: Profile) -> ProgramInfo:
        """Find the profile's program without running it."""
        program = profile.argv[0] if profile.argv else None
        version = profile.tables.get("version", {})
        known = tuple(version.get("known", ())) if isinstance(version, Mapping) else ()
        if program is None or program.startswith("{"):
            return ProgramInfo(profile=profile.name, known=known)
        path = shutil.which(program, path=profile.env.get("PATH", self._path))
        return ProgramInfo(profile=profile.name, program=program, path=path, known=known)

    def _save_cache(self) -> None:
        if self._cache_file is None:
            return
        with contextlib.suppress(OSError):
            self._cache_file.parent.mkdir(parents=True, exist_ok=True)
            known = {key: version for key, version in self._versions.items() if version}
            write_atomic(self._cache_file, json.dumps(known), durable=False)


def explain_failed_start(program: str, path: str) -> str | None:
    """Return why `program --version` fails, or None if it succeeds or is only slow."""
    try:
        done = subprocess.run(
            (program, "--version"),
            env=_env(path),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=VERSION_TIMEOUT.total_seconds(),
            check=False,
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        return f"cannot execute {program}: {error.strerror}"
    return f"`{program} --version` exits with status {done.returncode}" if done.returncode else None


def _version_argv(profile: Profile) -> tuple[str, ...]:
    version = profile.tables.get("version", {})
    return tuple(version.get("argv", ())) if isinstance(version, Mapping) else ()


def _load_cache(memory: Path | None) -> dict[str, str]:
    if memory is None:
        return {}
    try:
        found = json.loads(memory.read_text(encoding="utf-8"))
    except OSError, ValueError:
        return {}
    return {str(key): str(value) for key, value in found.items()} if isinstance(found, dict) else {}


def _cache_key(path: str) -> str:
    """Return a cache key that changes when the executable is replaced: its real path, size and mtime."""
    try:
        real = os.path.realpath(path)
        status = os.stat(real)
    except OSError:
        return path
    return f"{real} {status.st_size} {status.st_mtime_ns}"


def _env(path: str) -> dict[str, str]:
    return {"PATH": path, "LANG": "C.UTF-8", "TERM": "dumb"}


def _query_version(argv: tuple[str, ...], path: str, env: Mapping[str, str], timeout: timedelta) -> str:
    """Run the version command in a temporary home directory. Return the version, or an empty string."""
    with tempfile.TemporaryDirectory(prefix="oah-v-", ignore_cleanup_errors=True) as home:
        try:
            with subprocess.Popen(
                (path, *argv[1:]),
                env={**env, "HOME": home},
                cwd=home,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            ) as process:
                try:
                    output, _ = process.communicate(timeout=timeout.total_seconds())
                except subprocess.TimeoutExpired:
                    with contextlib.suppress(ProcessLookupError):
                        os.killpg(process.pid, 9)
                    _log.info("%s did not report its version in %g s", path, timeout.total_seconds())
                    return ""
        except OSError as error:
            _log.info("cannot determine the version of %s: %s", path, error)
            return ""
    return extract_version(output[:_MAX_OUTPUT_BYTES].decode("utf-8", "replace")) or ""
