"""Every TLS client accepts a private CA that curl accepts, and refuses what curl refuses."""

import asyncio
import os
import re
import socketserver
import ssl
import subprocess
import threading
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

import oah
from oah.adapters.blobs.s3 import S3Blobs
from oah.adapters.forge.connections import Connections
from oah.adapters.http.sender import HttpCoreSender
from oah.adapters.kubernetes.client import ClusterOptions, KubernetesClient
from oah.adapters.oidc.provider import OidcProvider
from oah.adapters.otel.sink import OtlpSink
from oah.adapters.proxy import server as model_proxy
from oah.adapters.redis.factory import open_client
from oah.bus.transports import open_transport
from oah.cli.commands.messaging import gateways
from oah.cli.server_access.probe_client import fetch_json
from oah.client import AsyncClient, Client
from oah.core.model.runs.trace import Span
from oah.core.policy.isolation.egress import EgressRules
from oah.ports.broker.protocol import BrokerOptions
from oah.ports.http import HttpRequest
from oah.ports.identity import AuthorizationRequest
from oah.settings import Settings
from oah.slack.web_api import SlackApi
from tests.support.servers.certificates import Authority

PACKAGE = Path(oah.__file__).parent
CLIENT_LIBRARIES = (
    *("authlib", "boto3", "grpc", "http.client", "httpcore", "httpcore2", "httpx", "httpx2", "lightkube", "nats"),
    *("redis", "requests", "slack_sdk", "ssl", "urllib.request", "websockets"),
)
WITHOUT_PYTHONS_TLS = {
    "adapters/embedded": "It connects to a Unix socket.",
    "bus/brokers/rocketmq": "gRPC has its own TLS library, which the broker's contract tests with the same CA.",
    "adapters/rq": "It gets its connection from adapters/redis.",
    "bus/brokers/redis.py": "It gets its connection from adapters/redis.",
    "adapters/websocket": "A worker's endpoint has no TLS.",
    "bootstrap": "It passes on the gateway's context.",
    "gateway": "It is a server.",
}
NATS_GREETING = b'INFO {"tls_required": true, "max_payload": 1024}\r\n'
CLIENTS = {}


def client(*modules, greeting=b""):
    """Register a function that sends one request to an address, through these modules of OAH."""

    def register(connect):
        CLIENTS[connect.__name__] = SimpleNamespace(connect=connect, modules=modules, greeting=greeting)

    return register


@client()
def curl(address, ca):
    subprocess.run(["curl", "--silent", "--cacert", ca, f"https://{address}"], check=False)


@client("client/transport.py")
def sdk(address, ca):
    with Client(f"https://{address}", "dummy", retries=0) as opened:
        opened.runs()


@client()
def async_sdk(address, ca):
    async def request():
        async with AsyncClient(f"https://{address}", "dummy", retries=0) as opened:
            await opened.runs()

    asyncio.run(request())


@client("client/terminal.py")
def terminal(address, ca):
    with Client(f"https://{address}", "dummy", retries=0) as opened, opened.attach(run_id="run_1"):
        pass


@client("adapters/redis/urls.py")
def redis(address, ca):
    open_client(f"rediss://{address}?ssl_ca_certs={ca}", options=BrokerOptions()).ping()


@client()
def redis_sentinel(address, ca):
    open_client(f"rediss+sentinel://{address}/main?ssl_ca_certs={ca}", options=BrokerOptions()).ping()


@client()
def redis_bus(address, ca):
    with closing(open_transport(f"rediss://{address}?ssl_ca_certs={ca}")) as bus:
        bus.inspect("stream")


@client("bus/brokers/nats/url.py", greeting=NATS_GREETING)
def nats_with_a_file(address, ca):
    with closing(open_transport(f"tls://{address}?ca={ca}")) as bus:
        bus.inspect("stream")


@client("bus/brokers/nats/bus.py", greeting=NATS_GREETING)
def nats_whose_server_demands_tls(address, ca):
    with closing(open_transport(f"nats://{address}")) as bus:
        bus.inspect("stream")


@client("cli/commands/messaging/gateways.py", greeting=NATS_GREETING)
def gateway_check(address, ca):
    host, _, port = address.partition(":")
    gateways._handshake(host, int(port), Settings(), 30, {})


@client("cli/server_access/probe_client.py")
def status_probe(address, ca):
    fetch_json(f"https://{address}", timeout=30, hint="")


@client("adapters/kubernetes/client.py")
def kubernetes(address, ca):
    options = ClusterOptions(api_url=f"https://{address}", ca_file=ca, namespace="test")
    with closing(KubernetesClient(options)) as cluster:
        cluster.get_lease("test")


@client("adapters/oidc/provider.py")
def sign_in(address, ca):
    oidc = OidcProvider(issuer=f"https://{address}", client_id="a", client_secret="b", scopes=(), needs_groups=False)
    request = AuthorizationRequest(redirect_uri="https://oah.test", state="a", nonce="b", verifier="c")
    oidc.build_authorization_url(request, choose_account=False)


@client("adapters/http/sender.py")
def webhook(address, ca):
    HttpCoreSender(EgressRules(allow_private=True)).send(HttpRequest(f"https://{address}/", b""))


@client("adapters/forge/connections.py")
def forge(address, ca):
    with Connections().open(None, "GET", f"https://{address}"):
        pass


@client("adapters/proxy/server.py")
def provider(address, ca):
    async def request():
        async with model_proxy._create_client(model_proxy._create_tls_context(())) as opened:
            await opened.get(f"https://{address}")

    asyncio.run(request())


@client("adapters/otel/sink.py")
def traces(address, ca):
    now = datetime.now(UTC)
    span = Span(name="test", trace_id=1, span_id=1, parent_id=None, start=now, end=now)
    OtlpSink(f"https://{address}", version="1").send([span])


@client("adapters/blobs/s3.py")
def s3(address, ca):
    S3Blobs("bucket", endpoint=f"https://{address}", region="test", addressing="path").get("key")


@client("slack/web_api.py")
def slack(address, ca):
    SlackApi("dummy", f"https://{address}/api/", threading.Event()).identify()


@client()
def slack_download(address, ca):
    SlackApi("dummy", f"https://{address}/api/", threading.Event()).download(SimpleNamespace(url=f"https://{address}/"))


def through_proxy(connect):
    """Make the address a proxy with TLS. The request's own host is never contacted."""

    def connect_through_proxy(address, ca):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("https_proxy", f"https://{address}")
            connect("origin.test", ca)

    connect_through_proxy.__name__ = f"{connect.__name__}_through_a_proxy"
    return connect_through_proxy


def kubeconfig(address, ca):
    file = ca.with_suffix(".kubeconfig")
    file.write_text(f"""
current-context: test
contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
clusters: [{{name: test, cluster: {{server: "https://{address}", certificate-authority: "{ca}"}}}}]
users: [{{name: test, user: {{token: dummy}}}}]
""")
    with closing(KubernetesClient(ClusterOptions(kubeconfig=file, namespace="test"))) as cluster:
        cluster.get_lease("test")


client()(kubeconfig)
client("adapters/kubernetes/network.py")(through_proxy(kubeconfig))
client("client/connections.py")(through_proxy(CLIENTS["sdk"].connect))
for name in ("async_sdk", "forge", "provider"):
    client()(through_proxy(CLIENTS[name].connect))


@contextmanager
def serve(certificate, greeting):
    """Yield the address of a server that refuses each request, and the outcome of each connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    outcomes = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            request = b""
            self.request.sendall(greeting)
            with suppress(OSError), context.wrap_socket(self.request, server_side=True) as secured:
                request = secured.recv(65_536)
                secured.sendall(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
            outcomes.append("request" if request else "refusal")

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", outcomes
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def certificates(authority, tmp_path_factory):
    return {
        "private CA": authority.issue("IP:127.0.0.1"),
        "unknown CA": Authority(tmp_path_factory.mktemp("tls")).issue("IP:127.0.0.1"),
        "wrong host": authority.issue("DNS:other.test"),
        "expired": authority.issue("IP:127.0.0.1", days=-1),
    }


@pytest.mark.parametrize("case", ["private CA", "unknown CA", "wrong host", "expired"])
@pytest.mark.parametrize("name", CLIENTS)
def test_client_sends_a_request_only_to_a_server_with_a_valid_certificate(
    name, case, authority, certificates, monkeypatch
):
    for variable in [each for each in os.environ if each.lower().endswith("_proxy")]:
        monkeypatch.delenv(variable)
    for variable in ("SSL_CERT_FILE", "OTEL_EXPORTER_OTLP_CERTIFICATE", "REQUESTS_CA_BUNDLE", "AWS_CA_BUNDLE"):
        monkeypatch.setenv(variable, str(authority.file))
    for variable in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(variable, "dummy")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    # Each client fails in its own way, because the server speaks no protocol.
    with serve(certificates[case], CLIENTS[name].greeting) as (address, outcomes), suppress(Exception):
        CLIENTS[name].connect(address, authority.file)
    assert set(outcomes) == {"request" if case == "private CA" else "refusal"}


def list_importers(*libraries):
    prefixes = tuple(f"{each}." for each in libraries)
    for path in PACKAGE.rglob("*.py"):
        names = re.findall(r"^ *(?:lazy )?(?:import|from) ([\w.]+)", path.read_text(), re.MULTILINE)
        if any(f"{name}.".startswith(prefixes) for name in names):
            yield str(path.relative_to(PACKAGE))


def name_package(module):
    return re.match(r"(adapters/|bus/brokers/)?[^/]+", module)[0]


def test_every_client_in_the_code_is_tested():
    tested = {module for each in CLIENTS.values() for module in each.modules}
    assert set(list_importers("oah.tls")) - tested == set()
    packages = set(map(name_package, list_importers(*CLIENT_LIBRARIES)))
    assert packages - set(map(name_package, tested)) == {*WITHOUT_PYTHONS_TLS, "tls.py"}
