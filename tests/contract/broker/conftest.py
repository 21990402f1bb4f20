"""Run the broker contract on Sentinel and on a cluster as well as on single servers.

Only the modules that depend on the topology do so by default. With OAH_TEST_FULL, all do.
"""

import os

import pytest

TOPOLOGY_MODULES = {"test_claim", "test_epoch", "test_signals"}


def pytest_generate_tests(metafunc):
    if "redis_server" not in metafunc.fixturenames:
        return
    system = ["redis7"]
    if os.environ.get("OAH_TEST_FULL") or metafunc.definition.path.stem in TOPOLOGY_MODULES:
        system += ["sentinel", "cluster"]
    backends = ["fakeredis", "valkey", *(pytest.param(name, marks=pytest.mark.system) for name in system)]
    metafunc.parametrize("redis_server", backends, indirect=True)


@pytest.fixture
def redis_server(request):
    server = request.getfixturevalue("fake_server" if request.param == "fakeredis" else f"{request.param}_server")
    server.reset()
    return server
