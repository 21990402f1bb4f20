"""The Kubernetes client follows the proxy variables."""

import socket
from contextlib import closing
from datetime import timedelta

import pytest
import yaml

from oah.adapters.kubernetes.client import ClusterOptions, KubernetesClient
from oah.adapters.kubernetes.network import choose_proxy
from oah.errors import Unavailable


@pytest.mark.parametrize(
    ("host", "exceptions", "is_direct"),
    [
        ("10.96.0.1", "", False),
        ("10.96.0.1", "localhost, 10.96.0.0/12", True),
        ("10.96.0.1", "10.0.0.0/16,fd00::/8", False),
        ("10.96.0.1", "10.96.0.1:6443", True),
        ("[fd00::1]", "fd00::/8", True),
        ("api.example.test", "*.example.test", True),
        ("api.example.test", ".other.test", False),
        ("api.example.test", "localhost,*", True),
    ],
)
def test_no_proxy_matches_names_addresses_and_networks(host, exceptions, is_direct):
    proxy = choose_proxy(f"https://{host}:6443", {"https": "proxy.test:3128", "no": exceptions})
    assert (proxy and str(proxy.url)) == (None if is_direct else "http://proxy.test:3128")


def test_silent_proxy_gets_the_request_and_cannot_outlast_the_deadline(tmp_path, monkeypatch):
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": "https://cluster.test"}}],
        "users": [{"name": "test", "user": {"token": "dummy"}}],
    }
    (tmp_path / "config").write_text(yaml.safe_dump(config))
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        options = ClusterOptions(kubeconfig=tmp_path / "config", timeout=timedelta(seconds=2))
        with closing(KubernetesClient(options)) as client, pytest.raises(Unavailable, match="in time"):
            client.get_lease("oah")
        proxy.setblocking(False)
        connection, _ = proxy.accept()
        with connection:
            assert connection.recv(1024).startswith(b"CONNECT cluster.test:443 ")
