"""``python -m tests.support.hosts chaos|soak|copy FIRST_SEED SEEDS SECONDS KEEP``. Needs root."""

import subprocess
import sys
from pathlib import Path

from tests.support.servers.conda import conda_bin

# The new network namespace has no route to the outside. The shell reaps orphans, and all processes end with it.
ISOLATE = ("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", '"$@"; exit $?', "sh")


def main(target: str, first: str, count: str, seconds: str, keep: str) -> int:
    """Run each seed in namespaces of its own. Return 1 if any fails."""
    conda_bin("seaweedfs")  # The first call downloads it.
    seeds = range(int(first), int(first) + int(count))
    driver = (sys.executable, "-m", "tests.support.hosts.driver")
    command = [*ISOLATE, *driver, target, seconds, str(Path(keep).absolute())]
    failed = [seed for seed in seeds if subprocess.run([*command, str(seed)], check=False).returncode]
    print(f"{len(seeds) - len(failed)} of {len(seeds)} clean" + (f", not: {failed}" if failed else ""))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
