"""Pytest plugin that labels repeated failures as flaky or broken. `make repeat-failed` turns it on.

The label only helps to find the cause. A test that has failed once has failed the CI run.
"""

import pytest

LABELS = {"passed": "flaky", "failed": "broken"}


class FailureLabels:
    """Compares the failures that pytest has cached with the results of this run."""

    def __init__(self, failed):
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


def pytest_addoption(parser):
    parser.addoption("--label-failures", action="store_true", help="Label the last run's failures as flaky or broken.")


def pytest_configure(config):
    if config.getoption("--label-failures"):
        config.pluginmanager.register(FailureLabels(config.cache.get("cache/lastfailed", {})))
