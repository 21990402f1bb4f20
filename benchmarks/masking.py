"""Measure how much masking slows a shell run that prints a large file, and a short turn of a warm shell.

    python -m benchmarks.masking [--megabytes 100] [--secrets 20] [--rounds 5] [--turns 100]

The file is OAH's source code, with one secret per megabyte. Runs with and without the secrets alternate on one worker.
For the short turns, the session has only had the secrets earlier.
"""

import argparse
import secrets
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path

import oah
from benchmarks.world import cpu_seconds
from oah.testing.fleet import Fleet

MEGABYTE = 1_000_000


def write_output(path: Path, values: list[str], megabytes: int) -> None:
    """Write the text that the runs print."""
    source = b"".join(file.read_bytes() for file in sorted(Path(oah.__file__).parent.rglob("*.py")))
    with path.open("wb") as file:
        for number in range(megabytes):
            file.write(f"{values[number % len(values)]}\n".encode() + source[:MEGABYTE])


def measure(fleet: Fleet, path: Path, names: list[str]) -> tuple[float, float]:
    """Return the duration of one run and the CPU time of the worker and its children, in seconds."""
    client, worker = fleet.client, [fleet.pids["worker-1"]]
    session = client.create_session("shell", env={name: {"secret": name} for name in names})
    started, cpu = time.monotonic(), cpu_seconds(worker)
    run = client.wait(client.submit(session, f"cat {path}"))
    times = time.monotonic() - started, cpu_seconds(worker) - cpu
    if run["status"] != "completed" or str(client.result(run)["output"]).startswith("****") != bool(names):
        raise RuntimeError(f"run {run['id']} did not produce the expected output")
    client.close_session(session)
    return times


def measure_turns(fleet: Fleet, turns: int, former: list[str]) -> float:
    """Return the CPU time that the worker and its children need for some warm turns, in seconds."""
    client, worker = fleet.client, [fleet.pids["worker-1"]]
    session = client.create_session("shell", env={name: {"secret": name} for name in former})
    client.update_session(session, env={})
    client.wait(client.submit(session, "true"))
    cpu = cpu_seconds(worker)
    for _ in range(turns):
        client.wait(client.submit(session, "echo a short reply"))
    cpu = cpu_seconds(worker) - cpu
    client.close_session(session)
    return cpu


def main() -> None:
    """Print the median times and the median of each round's ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    for option, default in (("--megabytes", 100), ("--secrets", 20), ("--rounds", 5), ("--turns", 100)):
        parser.add_argument(option, type=int, default=default)
    options = parser.parse_args()
    lengths = (30, 75, 24, 15, 9)  # From provider keys to passwords of 12 characters.
    values = {f"SECRET_{n}": secrets.token_urlsafe(lengths[n % len(lengths)]) for n in range(options.secrets)}
    with tempfile.TemporaryDirectory() as directory, Fleet(Path(directory, "d"), workers=1, lease_seconds=30) as fleet:
        path = Path(directory, "output.txt")
        write_output(path, list(values.values()), options.megabytes)
        for name, value in values.items():
            fleet.client.set_secret(name, value)
        rounds = [(measure(fleet, path, []), measure(fleet, path, list(values))) for _ in range(options.rounds)]
        short = partial(measure_turns, fleet, options.turns)
        turns = [(short([]), short(list(values))) for _ in range(options.rounds)]
    results = {
        label: [(plain[index], masked[index]) for plain, masked in rounds]
        for index, label in enumerate(("duration", "worker CPU"))
    }
    for label, pairs in {**results, f"worker CPU for {options.turns} warm turns": turns}.items():
        before, after = map(statistics.median, zip(*pairs, strict=True))
        ratios = sorted(masked / plain for plain, masked in pairs)
        ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        print(f"{label}: {before:.2f} s without secrets, {after:.2f} s with {options.secrets}, ratio {ratio}")


if __name__ == "__main__":
    main()
