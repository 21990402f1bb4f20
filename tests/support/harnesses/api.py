"""Run the API on real stores, and simulate a worker.

`Deployment` runs uvicorn on loopback. Its `store` and `broker` can simulate outages.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.project_factory import HttpProjects
from oah.adapters.forge.pull_requests import HttpForge
from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.store import open_store
from oah.adapters.system.cipher import AesCipher, create_key_file, sign_rs256
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.api.allowance import Holder
from oah.api.app import create_app
from oah.api.context import ApiContext
from oah.api.server import Server
from oah.bootstrap.features import list_maintenance, list_routers
from oah.bootstrap.storage.session_files import build_session_files
from oah.client import Client
from oah.core.model.access.workspace import DEFAULT_WORKSPACE, Scope
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.access.allowance import HeldRequest
from oah.errors import AtCapacity, OverAllowance, Unavailable
from oah.ports.store.protocol import OutputChunk, RunFence, Settlement, StartClaim, StartedRun
from oah.runtime.group_commit import GroupCommit
from oah.runtime.mailbox_watcher import MailboxWatcher
from oah.services.access import api_keys, workspaces
from oah.services.access.secrets import WorkspaceSecrets
from oah.services.messaging.mailboxes import MailboxService, MailRules
from tests.support import eventually
from tests.support.checks.response_checker import ResponseChecker
from tests.support.mocks.null_ports import NullSecrets
from tests.support.mocks.store_doubles import intercept

EPOCH = EpochId("epoch-1")
WORKER = WorkerId("w1.0123456789abcdef0123456789abcdef")


class SwitchablePort:
    """Port wrapper that records calls and raises `Unavailable` while switched off."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self.error: Exception | None = None
        self.broken: set[str] = set()
        self.calls: list[str] = []

    def off(self, error: Exception | None = None) -> None:
        self.error = error or Unavailable("switched off by the test", retry_after=timedelta(seconds=2))

    def on(self) -> None:
        self.error = None
        self.broken.clear()

    def __getattr__(self, name: str) -> Any:
        return intercept(self._inner, name, self._wrap)

    def _wrap(self, name: str, method: Any) -> Any:
        def call(*args: Any, **more: Any) -> Any:
            self.calls.append(name)
            if self.error is not None or name in self.broken:
                raise self.error or Unavailable(f"{name} is switched off by the test")
            return method(*args, **more)

        return call


@dataclass
class Deployment:
    """An API server running inside the test process."""

    store: Any
    broker: Any
    context: ApiContext
    server: Server
    secrets: dict[str, str]
    store_url: str
    ids: SystemIds = field(default_factory=SystemIds)
    clients: list[Client] = field(default_factory=list)

    @property
    def url(self) -> str:
        return self.server.url

    @property
    def state(self) -> Any:
        return self.server._state

    def client(self, key_name: str = "admin", **more: Any) -> Client:
        client = Client(self.url, self.secrets[key_name], **more)
        self.clients.append(client)
        return client

    def http(self, key_name: str | None = "admin", **more: Any) -> httpx.Client:
        headers = {"authorization": f"Bearer {self.secrets[key_name]}"} if key_name else {}
        return httpx.Client(base_url=self.url, headers=headers, timeout=90, verify=False, **more)

    # Simulated worker

    def start(self, session_id: str, token: str | None = None) -> StartedRun:
        """Start the session's first eligible run."""
        claim = StartClaim(SessionId(session_id), ClaimToken(token or self.ids.nonce()))
        [reply] = self.store.attempts.start(WORKER, EPOCH, [claim])
        assert isinstance(reply, StartedRun), reply
        self.broker.publish_event_hints([(SessionId(session_id), reply.event_number)])
        return reply

    def fence(self, started: StartedRun) -> RunFence:
        run = started.run
        assert run.claim_token is not None
        return RunFence(run.session_id, run.id, run.attempt, run.claim_token)

    def output(self, started: StartedRun, text: str, *, hint: bool = True) -> int:
        [number] = self.store.agent_steps.record([OutputChunk(self.fence(started), text)]).values()
        if hint:
            self.broker.publish_event_hints([(started.run.session_id, number)])
        return int(number)

    def settle(self, started: StartedRun, *, output: str = "done", error: str | None = None, **more: Any) -> None:
        outcome = Outcome(
            status=RunStatus.FAILED if error else RunStatus.COMPLETED,
            output=output,
            exit_code=1 if error else 0,
            error=RunError(error, "it did not work") if error else None,
            **more,
        )
        [after] = self.store.attempts.settle([Settlement(self.fence(started), outcome)])
        assert after.applied
        run = started.run
        self.broker.publish_event_hints([(run.session_id, after.event_number), (run.id, after.event_number)])

    def work(self, session_id: str, **more: Any) -> RunId:
        """Start and settle one run."""
        started = self.start(session_id)
        self.settle(started, **more)
        return started.run.id

    def report_worker(self, *, name: str = "w1", **more: Any) -> WorkerReport:
        fields: dict[str, Any] = {
            "id": WorkerId(f"{name}.0123456789abcdef0123456789abcdef"),
            "name": name,
            "host": "here",
            "pid": 1,
            "pool": "default",
            "profiles": ("shell", "python"),
            "state": WorkerState.IDLE,
            "slots": 8,
            "busy": 2,
            "parked": 0,
            "cordoned": False,
            "draining": False,
            "version": "1",
            "started_at": datetime.now(UTC),
        }
        report = WorkerReport(**{**fields, **more})
        self.broker.heartbeat(report, ttl=timedelta(seconds=60))
        return report


SECRETS = {
    "reader": (DEFAULT_WORKSPACE, {Scope.READ}),
    "runner": (DEFAULT_WORKSPACE, {Scope.READ, Scope.RUN}),
    "operator": (DEFAULT_WORKSPACE, {Scope.OPERATE}),
    "manager": (DEFAULT_WORKSPACE, {Scope.MANAGE}),
    "foreigner": ("foreign", {Scope.MANAGE}),
}
"""Workspace and scopes of each non-admin API key, by name."""


@contextmanager
def deploy(store_url: str, broker: Any, tmp: Path, **more: Any) -> Iterator[Deployment]:
    """Run an API server for the duration of the block."""
    store, switched = SwitchablePort(open_store(store_url)), SwitchablePort(broker)
    ids, clock = SystemIds(), SystemClock()
    telemetry = PrometheusTelemetry(process="test", version="1")
    assert store.recovery.mint_epoch(EPOCH, over=None)
    assert broker.mint(EPOCH, seen=broker.read_epoch().id)
    assert broker.open(EPOCH)
    foreign = workspaces.create(store.access, ids, "foreign")
    secrets = {"admin": api_keys.create_admin(store.access, ids).secret}
    for name, (workspace, scopes) in SECRETS.items():
        bound = foreign.id if workspace == "foreign" else DEFAULT_WORKSPACE
        secrets[name] = api_keys.create(
            store.access, ids, name=name, workspace_id=bound, scopes=frozenset(scopes)
        ).secret
    create_key_file(tmp)
    watch = MailboxWatcher(store.mailboxes, switched, clock)
    fields: dict[str, Any] = {
        "store": store,
        "broker": switched,
        "clock": clock,
        "ids": ids,
        "telemetry": telemetry,
        "blobs": DirectoryBlobs(tmp / "blobs"),
        "epoch": lambda: EPOCH,
        "profiles": lambda: ("exec", "noop", "python", "shell"),
        "exposition": telemetry.exposition,
        "mailboxes": MailboxService(
            store, switched, ids, MailRules(), telemetry, watch=watch, batch_commits=GroupCommit
        ),
        "watch": watch,
        "secrets": WorkspaceSecrets(store.secrets, AesCipher(None, tmp), NullSecrets()),
        "lease": timedelta(seconds=6),
        "rules": AdmissionRules(),
        "features": list_maintenance(store),
        "ready": {"store": store.check, "broker": switched.now},
        "version": "1",
    }
    fields["files"] = build_session_files(fields["store"], fields["broker"], fields["blobs"], limit=1 << 20)
    fields["pull_requests"] = HttpForge(sign=sign_rs256)
    fields["projects"] = HttpProjects(ForgeClient(), sign=sign_rs256)
    fields["forge_urls"] = ()
    context = ApiContext(**{**fields, **more})
    app, mismatches = create_app(context, list_routers()), set[str]()
    app.add_middleware(ResponseChecker, mismatches=mismatches)
    server = Server(app)
    server.start()
    assert server.started.wait(20)
    assert server.failure is None, server.failure
    made = Deployment(store, switched, context, server, secrets, store_url)
    try:
        yield made
    finally:
        for client in made.clients:
            client.close()
        store.on()
        switched.on()
        stop_server(server, broker)
        store.close()
    assert not mismatches, "responses differ from oah.core.documents:\n" + "\n".join(sorted(mismatches))


def fill_allowance(stack: ExitStack, api: Deployment, kind: HeldRequest, *, workspace_id: Any) -> None:
    """Hold requests of a workspace until it is refused, and release them when the stack closes."""
    with suppress(OverAllowance, AtCapacity):
        while True:
            stack.enter_context(api.state.allowance.hold(Holder(workspace_id=workspace_id), kind))


def stop_server(server: Server, broker: Any) -> None:
    """Stop the server, and wake its subscribers so that they do not wait a second for a notification."""

    def has_stopped() -> bool:
        broker.publish_mailbox_hints([("unknown", 1)])
        broker.publish_event_hints([("unknown", 1)])
        return server.join(timedelta(milliseconds=20))

    server.stop(timedelta(seconds=2))
    eventually(has_stopped, description="the API server to stop")
