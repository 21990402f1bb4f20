"""Mark tests by the make target that runs them.

A test is a `system` test if it needs root, a system package, the npm registry, a heavy server or a fleet of processes.
All other tests run in `make test`. Of those, the unit and contract tests that need no server are `quick`, and also run
in `make check`. The files in `FULL_FILES` run only in `make test-full`, or when a command names them.
"""

import os

import pytest

SYSTEM_FOLDERS = ("system", "chaos", "process/fleet")
SYSTEM_FIXTURES = {"redis7", "redis7_server", "certificate"}
AGENT_FOLDERS = ("system/agents", "process/agents")
QUICK_FOLDERS = ("unit", "contract")
FULL_FILES = ("system/test_watch_faults.py", "system/agents/test_long_work.py")
POSTGRES = {"postgres_server", "postgres", "postgresql", "postgresql+valkey", "servers"}
"""The fixture that starts PostgreSQL, and the parameters for which other fixtures request it."""
REDIS = {"valkey_server", "valkey", "redis"}
"""The same for a real Redis server."""


def _fixture_parameters(item):
    """Return the strings with which the test's fixtures are parametrized, without the test's own arguments."""
    parameters = dict(item.callspec.params) if hasattr(item, "callspec") else {}
    for marker in item.iter_markers("parametrize"):
        if not marker.kwargs.get("indirect"):
            names = marker.args[0]
            for name in names.split(",") if isinstance(names, str) else names:
                parameters.pop(name.strip(), None)
    return [value for value in parameters.values() if isinstance(value, str)]


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    """Register the profile of `make check` only on request, because importing Hypothesis slows every other run."""
    if config.getoption("--hypothesis-profile", default=None) == "quick":
        from tests.support.examples import register_quick_profile

        register_quick_profile()


def pytest_ignore_collect(collection_path, config):
    is_full_only = any(collection_path == config.rootpath / "tests" / name for name in FULL_FILES)
    return True if is_full_only and not os.environ.get("OAH_TEST_FULL") else None


def pytest_itemcollected(item):
    def is_in(folders):
        return any(item.path.is_relative_to(item.config.rootpath / "tests" / name) for name in folders)

    needs = {*item.fixturenames, *_fixture_parameters(item)}
    if needs & POSTGRES:
        item.add_marker(pytest.mark.postgres)
    if is_in(SYSTEM_FOLDERS) or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)
    if item.get_closest_marker("system"):
        if is_in(AGENT_FOLDERS):
            item.add_marker(pytest.mark.agents)
    elif is_in(QUICK_FOLDERS) and not needs & (POSTGRES | REDIS):
        item.add_marker(pytest.mark.quick)


def pytest_report_header(config):
    """Say which tests this run leaves out, or which real agent programs it drives."""
    selection = config.option.markexpr
    if selection == "not system":
        return "Tests that need root, system packages, a fleet or real agents run in `make test-system`."
    if selection.startswith("system") or os.environ.get("OAH_TEST_AGENTS"):
        from tests.support.real_agents import summary_line

        return summary_line()
    return None
