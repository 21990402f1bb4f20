"""Pytest plugin that labels repeated failures as flaky or broken. `make repeat-failed` turns it on.

The label only helps to find the cause. A test that has failed once has failed the CI run.
"""

import pytest

LABELS = {"passed": "flaky", "failed": "broken"}
_CAUSES = "oah/failure_causes"
_MAX_LINES = 40
_MAX_COLUMNS = 300


class CauseRecorder:
    """Caches the end of each failure's traceback. A long log can lose its middle, where pytest has printed it."""

    def __init__(self, cache):
        self._cache = cache

    def pytest_runtest_logreport(self, report):
        if report.failed:
            lines = [line[:_MAX_COLUMNS] for line in report.longreprtext.splitlines()[-_MAX_LINES:]]
            self._cache.set(_CAUSES, self._cache.get(_CAUSES, {}) | {report.nodeid: lines})


class FailureLabels:
    """Compares the failures that pytest has cached with the results of this run."""

    def __init__(self, failed, causes):
        self._causes = causes
        self._outcomes = dict.fromkeys(failed)

    def pytest_collectreport(self, report):
        self._record(report, is_complete=True)

    def pytest_runtest_logreport(self, report):
        self._record(report, is_complete=report.when == "teardown")

    def _record(self, report, *, is_complete):
        if self._outcomes.get(report.nodeid, "failed") != "failed" and (report.failed or is_complete):
            self._outcomes[report.nodeid] = report.outcome

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section("earlier failures, repeated once")
        for test, outcome in self._outcomes.items():
            terminalreporter.line(f"{LABELS.get(outcome, 'not repeated')}: {test}")
            for line in self._causes.get(test, ()):
                terminalreporter.line(f"    {line}")


def pytest_addoption(parser):
    parser.addoption("--label-failures", action="store_true", help="Label the last run's failures as flaky or broken.")


@pytest.hookimpl(trylast=True)
def pytest_configure(config):
    if config.getoption("--label-failures"):
        failed = config.cache.get("cache/lastfailed", {})
        config.pluginmanager.register(FailureLabels(failed, config.cache.get(_CAUSES, {})))
    elif hasattr(config, "cache") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(CauseRecorder(config.cache))
