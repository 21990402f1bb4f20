"""Check that the CPU time for a program's terminal output grows linearly with its size.

    python -m benchmarks.floods [--megabytes 10] [--rounds 3]

Each round runs a turn with the given amount of output, and one with four times as much. Linear cost gives a ratio of 4,
and quadratic cost gives 16. The benchmark fails if a median ratio exceeds 8.
"""

import argparse
import statistics
import sys
import tempfile
import time
from pathlib import Path

from oah.ports.agent import TurnStatus
from tests.support.harnesses.terminals import Bench, bench, flood_input

MEGABYTE = 1_000_000
GROWTH = 4
MAX_RATIO = 8
PROFILES = ("exec", "shell", "inky")


def measure(harness: Bench, profile: str, size: int) -> float:
    """Return the CPU seconds that this process spends on a turn that prints `size` bytes."""
    agent = harness.open(profile)
    started = time.process_time()
    result = harness.turn(agent, flood_input(profile, size), timeout=None)
    seconds = time.process_time() - started
    harness.close_agents()
    if result.status is not TurnStatus.COMPLETED or not result.output.rstrip().endswith("over"):
        raise RuntimeError(f"the {profile} turn did not produce the expected output")
    return seconds


def main() -> None:
    """Print each profile's median CPU times and the median of each round's ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    size = options.megabytes * MEGABYTE
    ratios: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as directory, bench(Path(directory)) as harness:
        for profile in PROFILES:
            pairs = [
                (measure(harness, profile, size), measure(harness, profile, GROWTH * size))
                for _ in range(options.rounds)
            ]
            small, large = map(statistics.median, zip(*pairs, strict=True))
            ratios[profile] = statistics.median(second / first for first, second in pairs)
            print(f"{profile}: {small:.2f} s, {large:.2f} s for {GROWTH} times as much, ratio {ratios[profile]:.2f}")
    if slow := [profile for profile, ratio in ratios.items() if ratio > MAX_RATIO]:
        sys.exit(f"CPU time grows faster than the output for: {', '.join(slow)}")


if __name__ == "__main__":
    main()
