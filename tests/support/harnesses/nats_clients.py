"""Run the same gateway scenario with nats-py and nats.js. Each prints a JSON report."""

import fcntl
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.agents.real_agents import CACHE, node, npm

PACKAGES = "nats@2.29.3 @nats-io/transport-node@3.5.0"
HERE = Path(__file__).parent
SECONDS = 60


def run(client: str, url: str, *, token: str | None = None, ca: Path | None = None) -> dict[str, Any]:
    """Run the scenario and return its report. On failure, raise AssertionError with the client's output."""
    env = {**os.environ, "NATS_URL": url, "NATS_TOKEN": token or "", "NATS_CA": str(ca or "")}
    if client == "nats-py":
        command = [sys.executable, str(HERE / "nats_scenario.py")]
    else:
        command = [str(node()), str(HERE / "nats_scenario.js")]
        env["NODE_PATH"] = str(_install() / "node_modules")
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False, env=env)
    assert done.returncode == 0, f"{client}: exit {done.returncode}\n{done.stdout}\n{done.stderr}"
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found


def start_node(script: str) -> subprocess.Popen[str]:
    """Run a module that can import nats.js, with its output in a pipe."""
    command = [str(node()), "--input-type=module", "--eval", script]
    return subprocess.Popen(command, cwd=_install(), stdout=subprocess.PIPE, text=True)


def _prefix() -> Path:
    return CACHE / "nats.js"


def _installed() -> bool:
    stamp = _prefix() / ".package"
    return stamp.is_file() and stamp.read_text() == PACKAGES


def _install() -> Path:
    """Install the pinned nats.js from the configured npm registry."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / ".nats.js.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not _installed():
            shutil.rmtree(_prefix(), ignore_errors=True)
            _prefix().mkdir(parents=True)
            npm("install", "--silent", "--no-audit", "--no-fund", "--prefix", str(_prefix()), *PACKAGES.split())
            (_prefix() / ".package").write_text(PACKAGES)
    return _prefix()
