"""Install the peer queues outside OAH's environment, and run their measurements."""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterable
from pathlib import Path

from benchmarks.workload import BATCH_SIZE, PAYLOAD

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
REQUIREMENTS = HERE / "requirements.txt"
PACKAGE = HERE / "package.json"
TIMEOUT_SECONDS = 600


class Peers:
    """An environment below `~/.cache/oah-bench`, reused until a pinned version changes."""

    def __init__(self) -> None:
        pins = REQUIREMENTS.read_bytes() + PACKAGE.read_bytes() + sys.version.encode()
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        self._directory = cache / "oah-bench" / hashlib.sha256(pins).hexdigest()[:12]
        self._python = self._directory / "bin" / "python"

    def install_python_queues(self) -> None:
        """Install the pinned packages from PyPI, unless they are cached."""
        stamp = self._directory / "installed-from-pypi"
        if stamp.exists():
            return
        venv.create(self._directory, clear=True, symlinks=True)
        self._run(sys.executable, "-m", "pip", "--python", self._python, "install", "-qq", "-r", REQUIREMENTS)
        stamp.touch()

    def install(self) -> None:
        """Install the pinned packages from PyPI and npm, unless they are cached."""
        stamp = self._directory / "installed"
        if stamp.exists():
            return
        if shutil.which("npm") is None:
            raise SystemExit("BullMQ needs Node.js and npm on the PATH")
        self.install_python_queues()
        shutil.copy(PACKAGE, self._directory)
        self._run("npm", "install", "--prefix", self._directory, "--no-audit", "--no-fund", "--ignore-scripts")
        stamp.touch()

    def list_versions(self, names: Iterable[str]) -> str:
        """Return the names of queues with their versions."""
        pins = dict(line.split("==") for line in REQUIREMENTS.read_text().split())
        pins |= json.loads(PACKAGE.read_text())["dependencies"]
        return ", ".join(f"{name} {pins[name.lower()]}" for name in names)

    def describe(self) -> str:
        """Return the names and versions of the queues that run no-op jobs."""
        queues = self.list_versions(("Procrastinate", "PgQueuer", "BullMQ"))
        return f"{queues} on Node.js {self._run('node', '--version').strip()}"

    def measure_turns(self, name: str, url: str, *, turns: int, slots: int) -> float:
        """Drain a queue of agents' turns in a new process, and return the turns per second."""
        return float(self._run(self._python, "-m", "benchmarks.peers.turn_queues", name, url, turns, slots))

    def measure(self, name: str, url: str, *, jobs: int, slots: int) -> dict[str, float]:
        """Run one measurement in a new process and return its results."""
        if name == "bullmq":
            return dict(json.loads(self._run("node", HERE / "bullmq.cjs", url, jobs, slots, BATCH_SIZE, PAYLOAD)))
        return dict(json.loads(self._run(self._python, "-m", "benchmarks.peers.queues", name, url, jobs, slots)))

    def _run(self, *command: object) -> str:
        env = {**os.environ, "NODE_PATH": str(self._directory / "node_modules")}
        return subprocess.check_output(list(map(str, command)), cwd=ROOT, env=env, text=True, timeout=TIMEOUT_SECONDS)
