"""The SDK's endpoint, credentials and stream parsing, without a server."""

import inspect

import httpx
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oah.client import AsyncClient, Client
from oah.client.endpoint import is_loopback, resolve_endpoint
from oah.client.transport import Transport, split_lines
from oah.errors import InvalidRequest, OahError, Unavailable
from tests.support.source import PACKAGE

REMOTE = "http://oah.invalid"


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name in ("OAH_API_URL", "OAH_API_KEY", "OAH_RUN_KEY", "OAH_DATA_DIR", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


def test_environment_key_is_only_used_for_its_own_server(monkeypatch):
    monkeypatch.setenv("OAH_API_URL", f"{REMOTE}/\r\n")
    monkeypatch.setenv("OAH_API_KEY", "oahk_one\n")
    assert resolve_endpoint(None, None) == resolve_endpoint(REMOTE, None) == (REMOTE, "oahk_one")
    assert resolve_endpoint("http://other.invalid", None)[1] is None
    assert resolve_endpoint(None, "")[1] is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_local_admin_key_is_only_used_for_loopback(monkeypatch, tmp_path, encoding):
    (tmp_path / ".oah").mkdir(mode=0o700)
    (tmp_path / ".oah/admin.key").write_bytes("oahk_admin\r\n".encode(encoding))
    assert resolve_endpoint(None, None) == ("http://127.0.0.1:8787", "oahk_admin")
    monkeypatch.setenv("OAH_API_URL", REMOTE)
    assert resolve_endpoint(None, None) == (REMOTE, None)


@pytest.mark.parametrize(
    ("url", "key"),
    [
        (REMOTE, "hunter2é"),
        (REMOTE, "hunter2\nmore"),
        ("http://me:hunter2@oah.invalid", "k"),
        ("http://me:hunter2/#@oah.invalid", "k"),
        ("ftp://me:hunter2@oah.invalid", "k"),
    ],
)
def test_errors_never_contain_credentials(url, key):
    def refuse(request):
        raise httpx.ConnectError("refused")

    with pytest.raises(OahError) as caught:
        Client(url, key, retries=0, transport=httpx.MockTransport(refuse)).health()
    assert "hunter2" not in f"{caught.value} {caught.value.hint}"


def test_loopback_hosts():
    local = ["localhost", "LOCALHOST.", "api.localhost", "127.0.0.2", "[::1]", "[::ffff:127.0.0.1]", "0.0.0.0"]
    assert [host for host in [*local, "localhost.invalid", "192.0.2.1"] if is_loopback(f"http://{host}:1")] == local


def test_socks_proxy_is_accepted_and_unknown_scheme_is_explained(monkeypatch):
    monkeypatch.setenv("all_proxy", "socks5://proxy.invalid")
    Client(REMOTE).close()
    monkeypatch.setenv("all_proxy", "gopher://me:hunter2@proxy.invalid")
    with pytest.raises(InvalidRequest, match=r"ALL_PROXY or NO_PROXY is invalid$"):
        Client(REMOTE)


@settings(derandomize=True, deadline=None, max_examples=50)
@given(st.lists(st.text("a é😀\u2028\u2029\x85\x0b\x0c\x1c")), st.sampled_from(["\n", "\r\n"]), st.integers(1, 9))
def test_lines_survive_any_chunking(lines, ending, size):
    data = ("".join(line + ending for line in lines) + "cut off").encode()
    assert list(split_lines(data[start : start + size] for start in range(0, len(data), size))) == lines


def test_stream_that_always_closes_gives_up(monkeypatch):
    monkeypatch.setattr(Transport, "sleep", lambda *_: None)
    client = Client(REMOTE, transport=httpx.MockTransport(lambda _: httpx.Response(200, text=": connected\n\n")))
    with pytest.raises(Unavailable, match="keeps closing"):
        list(client.stream("run_1"))


def test_purging_no_ids_deletes_nothing():
    client = Client(REMOTE, transport=httpx.MockTransport(lambda request: pytest.fail(str(request.url))))
    assert client.purge([], kind="run")["done"] == 0


def test_async_client_has_every_method():
    for name, method in inspect.getmembers(Client, inspect.isfunction):
        if not name.startswith("_") and name not in ("attach", "acting_for"):
            twin = getattr(AsyncClient, name)
            assert twin.__wrapped__ is method
            assert inspect.isasyncgenfunction(twin) == ("Iterator" in str(method.__annotations__["return"])), name


def test_client_methods_never_block_the_event_loop_with_sleep():
    sleeping = {path.name for path in (PACKAGE / "client").glob("*.py") if "time.sleep(" in path.read_text()}
    assert sleeping == {"transport.py", "own_run.py"}
