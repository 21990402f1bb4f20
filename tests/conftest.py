"""Fixtures are modules in tests/support; this file only lists them."""

import os
from collections.abc import Iterator

import pytest

from oah.runtime.credentials import credentials_path
from tests.support.real_agents import summary_line

pytest_plugins = [
    "tests.support.ordering",
    "tests.support.suites",
    "tests.support.warm",
    "tests.support.servers_redis",
    "tests.support.servers_sql",
    "tests.support.broker_driver",
    "tests.support.worlds",
    "tests.support.api",
    "tests.support.fleets",
    "tests.support.receiver",
    "tests.support.mail_driver",
    "tests.support.gateway",
]


def pytest_report_header(config: pytest.Config) -> list[str]:
    """Which real programs this run drives is said, not left to be found out."""
    return [] if config.option.markexpr == "not system" else [summary_line()]


@pytest.fixture(autouse=True, scope="session")
def no_stored_login(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep tests away from the server that the developer is logged in to."""
    with pytest.MonkeyPatch.context() as patch:
        if credentials_path().exists():
            patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        yield


@pytest.fixture(autouse=True)
def own_umask() -> Iterator[None]:
    """What a test assembles in this process may close itself off, as the product does; the next test shall not care."""
    kept = os.umask(0o022)
    os.umask(kept)
    yield
    os.umask(kept)
