"""Compare the CPU that an idle controller and its PostgreSQL use with that of the previous release."""

import time
from collections.abc import Sequence

from benchmarks.deployment import Deployment, deploy, responds_ok
from benchmarks.previous_release import previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import cpu_seconds
from oah.controller.rest import LINGER_SECONDS
from tests.compatibility.versions import PREVIOUS

SCRAPE_SECONDS = 15
_PARTS = ("Controller", "PostgreSQL")


def sample(deployments: Sequence[Deployment], *, intervals: int, is_scraped: bool) -> list[float]:
    """Return each deployment's CPU milliseconds per second in the same period."""

    def read() -> list[float]:
        return [cpu_seconds([each.pids[part] for part in _PARTS]) for each in deployments]

    began = time.monotonic()
    before = read()
    for _ in range(intervals):
        if is_scraped and not all(responds_ok(f"{each.controller_url}/metrics", timeout=10) for each in deployments):
            raise RuntimeError("a controller did not serve its metrics")
        time.sleep(SCRAPE_SECONDS)
    return [1e3 * (now - then) / (time.monotonic() - began) for now, then in zip(read(), before, strict=True)]


def measure(*, quick: bool) -> Report:
    """Run both releases side by side without work, first unobserved and then with regular scrapes."""
    machine = describe_machine()
    rows = []
    with previous_source() as source, deploy() as current, deploy(source) as previous:
        time.sleep(2 * LINGER_SECONDS)
        for name, is_scraped in (("Without Prometheus", False), (f"With a scrape every {SCRAPE_SECONDS} s", True)):
            progress(name)
            own, before = sample((current, previous), intervals=2 if quick else 8, is_scraped=is_scraped)
            rows.append([name, own, before, f"{own / before:.2f} ×"])
    header = ["Idle controller and PostgreSQL, CPU ms per second", "OAH", f"OAH {PREVIOUS}", "Ratio"]
    return Report("", comparison=f"{table(header, rows)}\n\n{machine}")
