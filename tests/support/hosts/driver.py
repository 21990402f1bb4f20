"""Run one seed or one soak inside the namespaces that `__main__` has created."""

import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.support.hosts import copied_disk, soak
from tests.support.hosts.deployment import Deployment
from tests.support.hosts.plan import plan_faults
from tests.support.hosts.trial import Trial


def main(target: str, seconds: str, keep: str, seed: str) -> int:
    """Return 1 if the seed fails, and keep its logs and ledger. `target` is `chaos`, `soak` or `copy`."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-h-", dir="/tmp")))
        try:
            if target == "soak":
                summary = soak.run(Deployment(directory, stack, soak.SETTINGS), int(seed), float(seconds))
            elif target == "copy":  # With an odd seed, the new host has the original's name.
                summary = copied_disk.run(
                    Deployment(directory, stack, copied_disk.SETTINGS), keeps_name=bool(int(seed) % 2)
                )
            else:
                faults = list(plan_faults(int(seed), float(seconds)))
                summary = Trial(Deployment(directory, stack, {}), int(seed)).run(faults)
        except AssertionError as error:
            kept = Path(keep) / f"{target}-{seed}"
            kept.mkdir(parents=True, exist_ok=True)
            for path in (*directory.glob("*.log"), *directory.glob("ledger")):
                shutil.copy(path, kept)
            print(f"\nFAILED seed {seed}: {error}\nkept in {kept}\nagain: make {target} SEED={seed} SECONDS={seconds}")
            return 1
        print(f"clean  seed {seed}: {summary}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
