"""A scripted model provider, and the parts of a worker that stand between it and an agent."""

import json
import ssl
import threading
from collections import defaultdict, deque
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import httpx

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.providers.proxy import start_proxy
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.parsing.secret_mask import RUN_KEY_MASK
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.execution.secrets import resolve_variables
from oah.worker.rules import ProfileRules
from oah.worker.state.lease_table import LeaseTable
from tests.support.harnesses.store_driver import fence_of
from tests.support.harnesses.worker_components import build
from tests.support.mocks import worker_doubles

RULES = ProviderRules(
    settings_variable="CONFIG",
    keys=("KEY",),
    endpoint="BASE",
    default_url="https://provider.invalid/v1",
    pins_provider=True,
)
ANSWER = {"model": "gpt-5", "usage": {"input_tokens": 10, "output_tokens": 5}}


@dataclass
class Reply:
    """A response. Each part of `body` is bytes to send, or an event to wait for."""

    status: int = 200
    body: list = field(default_factory=lambda: [json.dumps(ANSWER).encode()])
    headers: dict = field(default_factory=lambda: {"content-type": "application/json"})
    complete: bool = True


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *args):
        pass

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        self.server.requests.append(SimpleNamespace(path=self.path, headers=self.headers, body=body))
        reply = self.server.replies.popleft() if self.server.replies else Reply()
        self.close_connection = True
        with suppress(ConnectionError):
            self.send_response(reply.status)
            for name, value in {**reply.headers, "transfer-encoding": "chunked", "connection": "close"}.items():
                self.send_header(name, value)
            self.end_headers()
            for part in reply.body:
                self.wfile.write(b"%x\r\n%b\r\n" % (len(part), part)) if isinstance(part, bytes) else part.wait(60)
            if reply.complete:
                self.wfile.write(b"0\r\n\r\n")

    do_GET = do_POST


class _Server(ThreadingHTTPServer):
    request_queue_size = 256


@contextmanager
def scripted_provider(certificate=None):
    """Serve `replies` in order and then `ANSWER`, and record `requests`. A certificate with its key enables HTTPS."""
    with _Server(("127.0.0.1", 0), _Handler) as server:
        server.requests, server.replies, server.url = [], deque(), f"http://127.0.0.1:{server.server_port}"
        if certificate is not None:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(*certificate)
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            server.url = server.url.replace("http:", "https:")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class ProxyWorker:
    """Resolves secrets as a worker does. The profile `noop` has a model, and `pi` one that cannot be proxied."""

    def __init__(self, store, secrets, ids, **ports):
        rules = defaultdict(ProfileRules, noop=ProfileRules(provider=RULES), pi=ProfileRules(provider=ProviderRules()))
        parts = {"secrets": secrets, "ids": ids, "profile": rules.__getitem__, "start_proxy": self._start_proxy}
        context = self.context = worker_doubles.context(store, None, clock=SystemClock(), **parts, **ports)
        self.table = LeaseTable(lease=context.rules.lease, margin=context.rules.margin)
        self.access = build(ProviderAccess, context, self.table)
        self.secrets = secrets
        self.proxies, self.profiles = [], ()
        self.http = httpx.Client(trust_env=False, verify=False, timeout=60)

    def _start_proxy(self, office):
        self.proxies.append(start_proxy(office, self.profiles))
        return self.proxies[-1]

    def begin(self, started, env, warm=None, links_settings=False):
        """Return the attempt, the variables that its agent would get, and a function that sends a model request."""
        started = replace(started, session=replace(started.session, env=env))
        fence = fence_of(started)
        self.table.record_start(started, fence.token, begun_at=0)
        variables = resolve_variables(started.session, self.secrets, {}, RUN_KEY_MASK)
        grant = self.access.grant(started, fence, variables, had_agent=warm is not None, links_settings=links_settings)
        assignment = SimpleNamespace(fence=fence, mask=grant.mask, proxy_url=grant.proxy_url, requests=grant.requests)
        given = grant.env

        def ask(**options):
            headers = {"x-api-key": given["KEY"], **options.pop("headers", {})}
            return self.http.post(f"{assignment.proxy_url}/messages", headers=headers, **options)

        return SimpleNamespace(assignment=assignment, env=given, ask=ask, run=started.run.id, started=started)

    def close(self):
        self.http.close()
        self.access.stop()
