"""Split the tests between `make test` and `make test-system`.

A test is a system test if it needs root, a system package, the npm registry or a heavy server.
"""

import pytest

SYSTEM_FOLDERS = {"system", "chaos"}
SYSTEM_FIXTURES = {"redis7", "redis7_server", "certificate"}


def pytest_itemcollected(item):
    folder = item.path.relative_to(item.config.rootpath).parts[1]
    if folder in SYSTEM_FOLDERS or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)


def pytest_report_header(config):
    if config.option.markexpr == "not system":
        return "Tests that need root, system packages or real agents run in `make test-system`."
    return None
