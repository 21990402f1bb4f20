"""Mark tests by the make target that runs them.

A test is a `system` test if it needs root, a system package, the npm registry, a heavy server or a fleet of processes.
The tests that `release_group.py` selects run in `make test-release`.

Of the other tests, the `slow` ones run in `make test-slow` and the rest in `make test`. A test is slow if it is in a
slow folder, or if it is marked `expensive` and is not a `journey`. A PostgreSQL variant is slow too, except in the
contracts of dispatch, locks and races. So are a watch's test on a second forge, and the broker contract on fakeredis.
The unit and contract tests that need no server are `quick`, and also run in `make check`.
"""

import os
from collections import Counter

import pytest

from tests.support.plugins import release_group

SYSTEM_FOLDERS = ("system", "chaos", "process/fleet")
SYSTEM_FIXTURES = {"redis7", "redis7_server", "certificate"}
AGENT_FOLDERS = ("system/agents", "process/agents")
SLOW_FOLDERS = ("architecture", "golden", "model")
QUICK_FOLDERS = ("unit", "contract")
POSTGRES = {"postgres_server", "postgres", "postgresql", "postgresql+valkey", "servers"}
"""The fixture that starts PostgreSQL, and the parameters for which other fixtures request it."""
POSTGRES_IN_MAIN = (
    *(f"contract/store/runs/test_{name}.py::*" for name in ("submit", "start", "settle", "recovery", "writers")),
    *(f"contract/store/*{word}*" for word in ("parallel", "concurren", "race", "lock")),
    "contract/broker/*",
    "unit/*",
)
"""The tests whose PostgreSQL variant stays in `make test`, because its statements or its locks differ from SQLite's."""
FORGE_REPEATS = ("integration/watches/test_automatic_reviews.py::*", "integration/watches/test_reviews.py::*")
REDIS = {"valkey_server", "valkey", "redis"}
"""The same for a real Redis server."""
SLOW_CASES = pytest.StashKey[Counter]()
"""How many slow cases of each test in a long table were collected so far."""


def _fixture_parameters(item):
    """Return the strings with which the test's fixtures are parametrized, without the test's own arguments."""
    parameters = dict(item.callspec.params) if hasattr(item, "callspec") else {}
    for marker in item.iter_markers("parametrize"):
        if not marker.kwargs.get("indirect"):
            names = marker.args[0]
            for name in names.split(",") if isinstance(names, str) else names:
                parameters.pop(name.strip(), None)
    return [value for value in parameters.values() if isinstance(value, str)]


def _is_postgres_repeat(item):
    """Return whether this is a PostgreSQL variant for `make test-slow`. A contract needs a twin on SQLite for that."""
    if POSTGRES.isdisjoint(_fixture_parameters(item)) or release_group.matches(item.nodeid, *POSTGRES_IN_MAIN):
        return False
    return not (release_group.matches(item.nodeid, "contract/*") and _chooses_its_fixture(item))


def _is_forge_repeat(item):
    """Return whether the same test also runs on the forge that its parameters name first."""
    for marker in item.iter_markers("parametrize") if release_group.matches(item.nodeid, *FORGE_REPEATS) else ():
        if marker.args[0] == "kind":
            return item.callspec.params["kind"] != marker.args[1][0]
    return False


def _chooses_its_fixture(item):
    return any(marker.kwargs.get("indirect") for marker in item.iter_markers("parametrize"))


def _is_late_repeat(item):
    """Return whether this is a repeat for `make test-release`.

    A test that chooses its own database may have no other variant, so it stays unless it is named.
    """
    if release_group.matches(item.nodeid, *release_group.SLOW_VARIANTS):
        return True
    is_listed = release_group.matches(item.nodeid, *release_group.POSTGRES_REPEATS)
    return is_listed and not _chooses_its_fixture(item) and not POSTGRES.isdisjoint(_fixture_parameters(item))


def _is_outside_the_sample(item):
    """Count a case of the slow suite, and return whether its long table leaves it to `make test-release`."""
    if not release_group.matches(item.nodeid, *release_group.LONG_TABLES):
        return False
    cases = item.config.stash.setdefault(SLOW_CASES, Counter())
    test = item.nodeid.partition("[")[0]
    position = cases[test]
    cases[test] += 1
    return position % release_group.SAMPLE_STEP != 0


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    """Register the profile of `make check` only on request, because importing Hypothesis slows every other run."""
    config.addinivalue_line(
        "markers", "release: a matrix, a long system test or a repeated variant; runs in make test-release"
    )
    if config.getoption("--hypothesis-profile", default=None) == "quick":
        from tests.support.examples import register_quick_profile

        register_quick_profile()


def pytest_itemcollected(item):
    def is_in(folders):
        return item.nodeid.startswith(tuple(f"tests/{name}/" for name in folders))

    variants = set(_fixture_parameters(item))
    needs = {*item.fixturenames, *variants}
    if needs & POSTGRES:
        item.add_marker(pytest.mark.postgres)
    if is_in(SYSTEM_FOLDERS) or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker(pytest.mark.system)
    if item.get_closest_marker("system"):
        if is_in(AGENT_FOLDERS):
            item.add_marker(pytest.mark.agents)
    elif is_in(QUICK_FOLDERS) and not needs & (POSTGRES | REDIS):
        item.add_marker(pytest.mark.quick)
    is_expensive = item.get_closest_marker("expensive") and not item.get_closest_marker("journey")
    is_broker_repeat = "fakeredis" in variants and is_in(["contract/broker"]) and not _chooses_its_fixture(item)
    is_repeat = is_broker_repeat or _is_postgres_repeat(item) or _is_forge_repeat(item)
    if release_group.includes(item.nodeid) if item.get_closest_marker("system") else _is_late_repeat(item):
        item.add_marker(pytest.mark.release)
    if is_repeat or is_expensive or is_in(SLOW_FOLDERS) or item.get_closest_marker("release"):
        item.add_marker(pytest.mark.slow)
        is_in_slow_suite = not item.get_closest_marker("system") and not item.get_closest_marker("release")
        if is_in_slow_suite and _is_outside_the_sample(item):
            item.add_marker(pytest.mark.release)


def pytest_report_header(config):
    """Say which tests this run leaves out, or which real agent programs it drives."""
    selection = config.option.markexpr
    if selection == "not system and not slow":
        return "Expensive variants run in `make test-slow`, and tests that need root or a fleet in `make test-system`."
    if selection == "not system":
        return "Tests that need root, system packages, a fleet or real agents run in `make test-system`."
    if selection.startswith(("system", "release")) or os.environ.get("OAH_TEST_AGENTS"):
        from tests.support.agents.real_agents import summary_line

        return summary_line()
    return None
