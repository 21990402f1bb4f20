"""Install programs from conda-forge for the system tests."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

CACHE = Path.home() / ".cache" / "oah-conda"
SYSTEM_CACHE = Path("/var/cache/oah-conda")


def conda_bin(*packages: str, for_all_users: bool = False) -> Path:
    """Install the packages into a cached environment and return its `bin` directory.

    Pass `for_all_users` if root will run the program as another user, who cannot read root's home.
    """
    cache = SYSTEM_CACHE if for_all_users and os.geteuid() == 0 else CACHE
    prefix = cache / hashlib.sha256(" ".join(sorted(packages)).encode()).hexdigest()[:12]
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / ".installed").exists():
            installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
            assert installer, "the system tests need micromamba, mamba or conda on the PATH"
            shutil.rmtree(prefix, ignore_errors=True)
            command = [installer, "create", "-qy", "-p", prefix, "--override-channels", "-c", "conda-forge", *packages]
            subprocess.run(command, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
            (prefix / ".installed").touch()
    return prefix / "bin"


if __name__ == "__main__":
    print(conda_bin(*sys.argv[1:]))
