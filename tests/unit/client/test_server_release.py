"""A client uses a server of its own release, of the previous one or of a later one."""

import httpx
import pytest

from oah import __version__
from oah.client import Client
from oah.client.server_release import OLDEST_SERVER
from oah.errors import Broken, NotFound


class Server:
    """Releases before 0.12.0 give their version only at `/healthz`."""

    def __init__(self, version, *, has_header=False):
        self.version, self.has_header, self.paths = version, has_header, []
        self.client = Client("http://127.0.0.1:1", "dummy", transport=httpx.MockTransport(self))

    def __call__(self, request):
        self.paths.append(request.url.path)
        headers = {"oah-version": self.version} if self.has_header else {}
        if request.url.path == "/healthz" and self.version:
            return httpx.Response(200, json={"version": self.version})
        if request.url.path in ("/healthz", "/v1/problems"):
            return httpx.Response(404, json={"code": "not_found"}, headers=headers)
        return httpx.Response(200, json={"id": "ses_1", "items": [], "next_cursor": None}, headers=headers)


@pytest.mark.parametrize(
    ("version", "has_header", "probes"),
    [(__version__, True, 0), ("99.0.0", True, 0), (OLDEST_SERVER, True, 0), (None, False, 1)],
)
def test_supported_server_is_asked_for_its_release_at_most_once(version, has_header, probes):
    server = Server(version, has_header=has_header)
    assert server.client.runs() == server.client.sessions() == []
    with pytest.raises(NotFound):
        server.client.problems()
    assert server.paths.count("/healthz") == probes


@pytest.mark.parametrize("call", [lambda client: client.runs(pool="gpu"), Client.problems])
def test_list_or_refusal_of_an_older_server_names_the_upgrade(call):
    server = Server("0.9.0")
    with pytest.raises(Broken, match=f"runs OAH 0.9.0, .* needs {OLDEST_SERVER} or later") as refusal:
        call(server.client)
    assert refusal.value.code == "server_too_old" and "upgrade the server" in refusal.value.hint
    server.version, server.has_header = OLDEST_SERVER, True
    assert server.client.runs() == []


def test_change_that_an_older_server_has_accepted_is_returned():
    assert Server("0.9.0").client.create_session("shell")["id"] == "ses_1"
