"""Pytest plugin that orders test files and reduces interpreter overhead.

pytest-xdist distributes files in collection order. Slow files start first, and files that mostly wait are interleaved
with CPU-bound ones. The option `--record-durations` updates the durations of the files that ran.
"""

import gc
import json
import os
import re
from collections import Counter
from pathlib import Path

import pytest

from oah.runtime.gc_tuning import freeze_gc

DURATIONS = Path(__file__).with_name("durations.json")
"""The elapsed and the CPU seconds of each slow file in each suite. A file's shared servers are not counted."""
MIN_RECORDED_SECONDS = 5
FULL = bool(os.environ.get("OAH_TEST_FULL"))
"""Whether expensive tests run at full size (`make test-full`) instead of a reduced one."""
WAITING = ("chaos", "process")
"""Folders whose files mostly wait."""
FOLDERS = {"chaos": 10, "system": 10, "process": 8, "integration": 4, "model": 4, "contract": 3, "golden": 3}


class DurationRecorder:
    """Adds up the times of each file, and writes them to `DURATIONS` when the run ends."""

    def __init__(self) -> None:
        self._seconds = Counter()
        self._cpu_seconds = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "suite"):  # The test's process has crashed.
            return
        key = report.suite, report.fspath.removeprefix("tests/")
        self._seconds[key] += report.duration
        self._cpu_seconds[key] += report.cpu_seconds

    def pytest_sessionfinish(self) -> None:
        suites = json.loads(DURATIONS.read_text())
        for (suite, name), seconds in self._seconds.items():
            suites[suite][name] = {"seconds": round(seconds), "cpu": round(self._cpu_seconds[suite, name])}
        for files in suites.values():
            for name, times in list(files.items()):
                if times["seconds"] < MIN_RECORDED_SECONDS or not (DURATIONS.parents[2] / name).exists():
                    del files[name]
        text = json.dumps(suites, indent=1, sort_keys=True)
        DURATIONS.write_text(re.sub(r'\s+("cpu"|"seconds"|(?<=\d\n  )\})', r" \1", text) + "\n")


class CpuMeter:
    """Gives each report its suite, and the CPU time of this process and its ended children since the last report."""

    def __init__(self) -> None:
        self._used = 0.0

    def pytest_collection_finish(self) -> None:
        self._used = sum(os.times()[:4])

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        earlier, self._used = self._used, sum(os.times()[:4])
        report.cpu_seconds = self._used - earlier
        report.suite = _find_suite(item)
        return report


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help="Update the durations that order the test files.")


def pytest_configure(config: pytest.Config) -> None:
    """Keep the file order, allow bytecode caching and disable GC during collection."""
    config.option.loadscopereorder = False
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if not _only_distributes(config):
        gc.disable()
    if config.getoption("--record-durations"):
        config.pluginmanager.register(CpuMeter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(DurationRecorder())


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Put the slowest files first, keeping the test order within each file."""
    recorded = json.loads(DURATIONS.read_text())
    seconds = {}
    for item in {item.path: item for item in items}.values():
        path = item.path.relative_to(config.rootpath)
        seconds[path] = _seconds(path, recorded[_find_suite(item)])
    order = {config.rootpath / path: position for path, position in _order(seconds).items()}
    items.sort(key=lambda item: order[item.path])


def pytest_collection_finish(session: pytest.Session) -> None:
    """Freeze collected objects so that the garbage collector skips them."""
    if not _only_distributes(session.config):
        freeze_gc()


def _only_distributes(config: pytest.Config) -> bool:
    """Return whether this is the xdist controller process."""
    return bool(config.getoption("numprocesses", default=None)) and not hasattr(config, "workerinput")


def _find_suite(item: pytest.Item) -> str:
    return next((name for name in ("release", "system", "slow") if item.get_closest_marker(name)), "main")


def _order(seconds: dict[Path, int]) -> dict[Path, float]:
    """Map each file to its start time as a fraction of its group's total."""
    found: dict[Path, float] = {}
    for waiting in (True, False):
        group = [path for path in seconds if (path.parts[1] in WAITING) is waiting]
        group.sort(key=lambda path: -seconds[path])
        total = sum(seconds[path] for path in group) or 1
        over = 0
        for path in group:
            found[path] = over / total
            over += seconds[path]
    return found


def _seconds(path: Path, recorded: dict[str, dict[str, int]]) -> int:
    """Return a file's measured duration, or the default for its folder."""
    if path.parts[0] != "tests":
        return 0
    times = recorded.get(path.relative_to("tests").as_posix())
    return times["seconds"] if times else FOLDERS.get(path.parts[1], 1)
