"""Find out whether agent programs can start their own sandboxes on this host."""

from __future__ import annotations

import functools
import logging
import marshal
import subprocess
import sys
from pathlib import Path

import oah
from oah.ports.sandbox import Mechanism

_PROGRAM = (
    "import sys; sys.path.append(sys.argv[1]); "
    "from oah.adapters.agents.host.sandbox.nested import main; main(sys.argv[2])"
)
_PROBE_SECONDS = 60
_log = logging.getLogger(__name__)


@functools.cache
def can_nest_sandbox(mechanism: Mechanism | None, uid: int | None, gid: int | None) -> bool | None:
    """Return whether a program of the agents' user can create namespaces and mounts, or None if the probe fails."""
    if mechanism == "Landlock":  # It forbids all mounts.
        return False
    rules: dict[str, str] = {}
    encoded = marshal.dumps((mechanism, rules, uid, gid)).hex()
    package_root = str(Path(oah.__file__).resolve().parent.parent)
    argv = (sys.executable, "-I", "-S", "-c", _PROGRAM, package_root, encoded)
    try:
        probe = subprocess.run(argv, env={}, capture_output=True, timeout=_PROBE_SECONDS, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        _log.warning("cannot test whether agents can start their own sandboxes: %s", error)
        return None
    return probe.returncode == 0
