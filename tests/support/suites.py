"""Split the tests between `make test` and `make test-system`.

A test is a system test if it needs root, a system package, the npm registry, a heavy server or a fleet of processes.
"""

import pytest

SYSTEM_FOLDERS = ("system", "chaos", "process/fleet")
SYSTEM_FIXTURES = {"redis7", "redis7_server", "certificate"}


def pytest_itemcollected(item):
    in_folder = any(item.path.is_relative_to(item.config.rootpath / "tests" / name) for name in SYSTEM_FOLDERS)
    if in_folder or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)


def pytest_report_header(config):
    if config.option.markexpr == "not system":
        return "Tests that need root, system packages, a fleet or real agents run in `make test-system`."
    return None
