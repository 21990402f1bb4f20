"""Load the plugins and fixtures in tests/support, and isolate tests from the developer's environment."""

import os
import signal
from collections.abc import Iterator

import pytest

from oah.runtime.credentials import credentials_path

pytest.register_assert_rewrite("tests.support")
pytest_plugins = [
    "tests.support.plugins.ordering",
    "tests.support.plugins.repeats",
    "tests.support.plugins.suites",
    "tests.support.plugins.warm",
    "tests.support.fixtures.databases",
    "tests.support.fixtures.brokers",
    "tests.support.fixtures.servers",
    "tests.support.fixtures.deployments",
]


def pytest_configure() -> None:
    """Let tests signal their children under `nohup` or `&`. A child inherits an ignored signal, but not a handler."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


@pytest.fixture(autouse=True, scope="session")
def no_stored_login(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep tests away from the server that the developer is logged in to."""
    with pytest.MonkeyPatch.context() as patch:
        if credentials_path().exists():
            patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        yield


@pytest.fixture(autouse=True, scope="session")
def own_state_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep tests away from the data of the developer's projects."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(autouse=True, scope="session")
def no_sandbox_variable() -> Iterator[None]:
    """Remove a variable that some containers export. It changes the modes that Claude Code allows for root."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("IS_SANDBOX", raising=False)
        yield


@pytest.fixture(autouse=True, scope="session")
def fork_server_environment(no_stored_login: None, own_state_directory: None, no_sandbox_variable: None) -> None:
    """Give the fork server the variables of the fixtures above, and none that a single test sets."""
    from tests.support.plugins.warm import record_environment

    record_environment()


@pytest.fixture(autouse=True)
def own_umask() -> Iterator[None]:
    """Restore the umask, which OAH's processes tighten when a test builds one inside pytest."""
    kept = os.umask(0o022)
    os.umask(kept)
    yield
    os.umask(kept)
