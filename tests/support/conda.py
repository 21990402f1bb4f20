"""Install programs from conda-forge for the system tests."""

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path

CACHE = Path.home() / ".cache" / "oah-conda"


def conda_bin(*packages: str) -> Path:
    """Install the packages into a cached environment and return its `bin` directory."""
    prefix = CACHE / hashlib.sha256(" ".join(sorted(packages)).encode()).hexdigest()[:12]
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / ".installed").exists():
            installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
            assert installer, "the system tests need micromamba, mamba or conda on the PATH"
            shutil.rmtree(prefix, ignore_errors=True)
            command = [installer, "create", "-qy", "-p", prefix, "--override-channels", "-c", "conda-forge", *packages]
            subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
            (prefix / ".installed").touch()
    return prefix / "bin"
