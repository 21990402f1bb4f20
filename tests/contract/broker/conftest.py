"""Run the broker contract on Sentinel and on a cluster as well as on single servers."""

import pytest

SYSTEM_BACKENDS = [pytest.param(name, marks=pytest.mark.system) for name in ("redis7", "sentinel", "cluster")]


@pytest.fixture(params=["fakeredis", "valkey", *SYSTEM_BACKENDS])
def redis_server(request):
    server = request.getfixturevalue("fake_server" if request.param == "fakeredis" else f"{request.param}_server")
    server.reset()
    return server
