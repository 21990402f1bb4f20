"""Waiting for a condition. The only place in the tests that sleeps."""

import time
from collections.abc import Callable
from pathlib import Path

PATIENCE = 3
"""Timeout multiplier for loaded machines. It does not slow passing tests. Speed is measured in `benchmarks/`."""


def eventually[T](
    probe: Callable[[], T], *, within: float = 10.0, every: float | None = None, description: str = ""
) -> T:
    """Poll `probe` and return its first truthy result.

    Raise AssertionError after `PATIENCE * within` seconds. An AssertionError from the probe is retried and reported on
    timeout. Set `within` to at least three times the expected duration.

    Without `every`, polling slows from 10 to 100 ms, so that a long wait leaves the processor to the code under test.
    """
    patient = within * PATIENCE
    begun = time.monotonic()
    deadline = begun + patient
    while True:
        failure: AssertionError | None = None
        try:
            answer = probe()
        except AssertionError as error:
            failure, answer = error, None  # type: ignore[assignment]
        if failure is None and answer:
            return answer
        if time.monotonic() >= deadline:
            name = description or getattr(probe, "__name__", repr(probe))
            raise AssertionError(f"not within {patient:g} s: {name} (last answer: {answer!r})") from failure
        time.sleep(min(max((time.monotonic() - begun) / 10, 0.01), 0.1) if every is None else every)


def until_exists(gate: Path) -> str:
    """Build a shell command that holds a run until the test creates the file `gate`."""
    return f"until [ -e {gate} ]; do sleep 0.05; done"
