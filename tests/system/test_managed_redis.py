"""OAH works on local stand-ins for managed Redis services, or refuses them with the reason."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.redis.factory import open_broker
from oah.cli.supervisor.stack import free_port
from oah.core.model.dispatch.lane import Lane
from oah.errors import Unavailable
from tests.support.servers.replicated import TcpServer
from tests.support.servers.servers_redis import PATIENT
from tests.support.waiting import eventually


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


def without(*commands):
    return [word for command in commands for word in ("--rename-command", command, f"hidden-{command}")]


def start_server(stack, *settings):
    server = TcpServer(*settings)
    stack.callback(server.remove)
    server.start()
    return server


def start_cluster(stack, *settings):
    """Start one node with all hash slots."""
    node = start_server(stack, "--cluster-enabled", "yes", "--cluster-port", str(free_port()), *settings)
    node.client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: b"cluster_state:ok" in node.client().execute_command("CLUSTER", "INFO"), within=30)
    return node


def connect(stack, url):
    """Return a broker that has reached its server, which can take several tries on a busy machine."""
    broker = stack.enter_context(closing(open_broker(url, options=PATIENT)))

    def knows_primary():
        try:
            broker.now()
        except Unavailable as error:
            return "the primary is unknown" not in error.message
        return True

    eventually(knows_primary, within=30)
    return broker


def test_hidden_shards_need_the_sharded_url(stack):
    address = f"127.0.0.1:{start_cluster(stack, *without('INFO', 'HELLO')).port}"
    with pytest.raises(Unavailable, match="spreads its keys over shards") as refused:
        connect(stack, f"redis://{address}").check()
    assert refused.value.code == "redis_incompatible"
    sharded = connect(stack, f"redis+sharded://{address}")
    sharded.check()
    assert sharded.wait("worker", [Lane("default", "shell")], timeout=timedelta(0)) is None


def test_endpoint_in_front_of_shards_works_with_the_url_that_its_refusal_names(stack, start_fleet, tmp_path):
    address = f"127.0.0.1:{start_cluster(stack, *without('INFO', 'HELLO')).port}"
    env = os.environ | {"OAH_REDIS_URL": f"redis://{address}", "OAH_DATA_DIR": str(tmp_path), "OAH_WORKER__PORT": "0"}
    worker = Path(sys.executable).with_name("oah-worker")
    refused = subprocess.run([worker], env=env, capture_output=True, text=True, timeout=200)
    assert refused.returncode != 0
    assert "use a redis+sharded://" in refused.stderr
    assert "Traceback" not in refused.stderr

    client = start_fleet(workers=1, redis_url=f"redis+sharded://{address}", lease_seconds=30).client
    run = client.submit(client.create_session("noop")["id"], "hello")
    assert client.wait(run["id"], timeout=120)["status"] == "completed"
    job = client.requeue_many(filter={"status": ["failed"]})["job"]
    eventually(lambda: client.job(job["id"])["state"] == "completed", within=40, every=0.2)


@pytest.mark.parametrize("command", ["TIME", "EVALSHA"])
def test_server_that_restricts_scripts_is_incompatible(stack, command):
    broker = stack.enter_context(closing(start_server(stack, *without(command)).broker()))
    with pytest.raises(Unavailable, match="cannot run OAH's scripts") as refused:
        broker.check()
    assert refused.value.code == "redis_incompatible"


def test_discovery_keeps_its_connection(stack, monkeypatch):
    monkeypatch.setattr("oah.adapters.redis.discovery.POLL_SECONDS", 0.01)
    monkeypatch.setattr("oah.adapters.redis.discovery.ANSWER_SECONDS", 60)
    node = start_cluster(stack)
    connect(stack, f"redis+cluster://127.0.0.1:{free_port()},127.0.0.1:{node.port}")
    client = node.client()
    client.config_resetstat()
    eventually(lambda: client.info("commandstats").get("cmdstat_cluster|slots", {}).get("calls", 0) >= 5)
    assert client.info()["total_connections_received"] == 0


def test_node_that_announces_an_address_must_prove_it_or_the_name_in_the_url(stack, tmp_path):
    def certify(subject):
        """Return the settings of a new self-signed certificate, and its text."""
        cert, key = (tmp_path / f"{subject}.{suffix}" for suffix in ("crt", "key"))
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={subject} -addext subjectAltName={subject}"
        subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
        return ("tls-cert-file", str(cert), "tls-key-file", str(key)), cert.read_text()

    trusted = {name: certify(name) for name in ("DNS:localhost", "IP:127.0.0.1", "DNS:other.test")}
    ca = tmp_path / "ca.pem"
    ca.write_text("".join(text for _, text in trusted.values()))
    _, cert, _, key = trusted["DNS:localhost"][0]
    port = free_port()
    tls = f"--tls-port {port} --tls-cluster yes --tls-auth-clients no --tls-ca-cert-file {ca}"
    settings = f"{tls} --tls-cert-file {cert} --tls-key-file {key} --cluster-announce-ip 127.0.0.1"
    admin = start_cluster(stack, *settings.split()).client()
    broker = connect(stack, f"rediss+cluster://localhost:{port}?ssl_ca_certs={ca}")
    broker.check()

    def check_with(certificate):
        admin.config_set(*certificate[0])
        admin.client_kill_filter(_type="normal")
        with suppress(Unavailable):  # The first call can find its connection closed.
            broker.check()
        broker.check()

    check_with(trusted["IP:127.0.0.1"])
    with pytest.raises(Unavailable, match="mismatch"):
        check_with(trusted["DNS:other.test"])
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        check_with(certify("DNS:localhost,IP:127.0.0.1"))
