"""Run a steady workspace beside a heavy one, on a fleet of real processes with PostgreSQL.

Each case is a context manager that keeps one kind of load going. It yields once the load has taken effect.
"""

import itertools
import resource
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import httpx
import psycopg

from benchmarks.history import add_history
from oah.cli.supervisor.process import ProcessStarter, spawn_child
from oah.client import Client
from oah.testing.fleet import Fleet
from oah.testing.stand_in import install_stand_in
from tests.support import eventually
from tests.support.samples.schemas import build_doubling_schema, build_pattern_schema

HEAVY = "ws0"
"""The workspace that `add_history` fills."""
AGENT = "stand-in"
SLOTS = 3
WAITING = 2
API_FILES = (256, 1_024)
"""The API's soft and hard limits on descriptors when it starts."""
STREAMS = 1_050
SENDERS = 8
PATIENCE = 120
PARENT = """
call() { path=$1; shift; curl -fsS -H "Authorization: Bearer $OAH_RUN_KEY" "$@" "$OAH_API_URL/v1/$path"; }
post() { call "$1" -H 'Content-Type: application/json' -d "$2"; }
session=$(post sessions '{}' | grep -o '"id":"[^"]*"' | sed 's/.*:"\\(.*\\)"/\\1/;q')
post "sessions/$session/runs" '{"input": "true", "delay_seconds": 3600}'
until post "runs/$OAH_RUN_ID/wait" '{"children": true}' | grep -q '"running"'; do sleep 5; done
"""


@dataclass
class Workspace:
    """One workspace's key. `http` does not retry, and `statuses` counts its responses."""

    client: Client
    http: httpx.Client
    key: str
    statuses: Counter[int] = field(default_factory=Counter)

    def call(self, method: str, path: str, **options: Any) -> httpx.Response:
        response = self.http.request(method, path, **options)
        self.statuses[response.status_code] += 1
        return response


@dataclass
class Neighbours:
    """The fleet and its two workspaces. The heavy one has a cap, so a slot is always free."""

    fleet: Fleet
    database_url: str
    heavy: Workspace
    steady: Workspace
    session: str
    history: int
    turns: list[dict[str, Any]] = field(default_factory=list)

    def take_turn(self) -> float:
        """Complete a steady run, as an application would. Return the seconds from sending it to its start."""
        call = self.steady.call
        sent_at = datetime.now().astimezone()
        run = call("POST", f"/v1/sessions/{self.session}/runs", json={"input": "true"}).raise_for_status().json()["id"]

        def read_if_ended() -> dict[str, Any] | None:
            found: dict[str, Any] = call("GET", f"/v1/runs/{run}?wait_seconds=2").raise_for_status().json()
            return found if found["ended_at"] else None

        self.turns.append(eventually(read_if_ended, within=PATIENCE, description="the steady run to end"))
        for path in (f"/v1/runs/{run}/events", "/v1/sessions?limit=5", "/healthz", "/readyz"):
            call("GET", path)
        return (datetime.fromisoformat(self.turns[-1]["started_at"]) - sent_at).total_seconds()

    def count_harm(self) -> dict[str, int]:
        """Count the steady workspace's runs that needed more than one attempt or failed, and its failed requests."""
        return {
            "lost_attempts": sum((each["status"], each["attempt"]) != ("completed", 1) for each in self.turns),
            "failed_requests": sum(count for status, count in self.steady.statuses.items() if status >= 400),
        }

    def open_heavy_session(self, agent: str = "shell") -> str:
        return self.heavy.client.create_session(agent)["id"]

    def list_heavy_runs(self, status: str) -> list[Any]:
        return self.heavy.client.runs(status=status, limit=100)

    def cancel_heavy_runs(self) -> None:
        def cancel() -> bool:
            runs = [run for status in ("queued", "running", "waiting_tool") for run in self.list_heavy_runs(status)]
            if runs:
                self.heavy.client.cancel_many([run["id"] for run in runs])
            return not runs

        eventually(cancel, within=PATIENCE, description="the heavy workspace's runs to end")


def limit_api(starter: ProcessStarter) -> ProcessStarter:
    """Start the API with `API_FILES`. That needs a new interpreter."""

    def start(words: Any, *, lifeline: int, env: Any, cwd: Path) -> Any:
        if words[0] != "api":
            return starter(words, lifeline=lifeline, env=env, cwd=cwd)
        limit = f"--nofile={API_FILES[0]}:{API_FILES[1]}"
        command = ["prlimit", limit, sys.executable, "-P", "-m", "oah.cli.child", str(lifeline), *words]
        pipes: Any = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen(command, env=env, cwd=cwd, start_new_session=True, pass_fds=(lifeline,), **pipes)

    return start


@contextmanager
def start_neighbours(
    data_dir: Path, database_url: str, *, history: int = 4_000, starter: ProcessStarter = spawn_child
) -> Iterator[Neighbours]:
    """Start the fleet. `history` is the number of old sessions that the heavy workspace's filters face."""
    install_stand_in(data_dir, AGENT)
    env = {"OAH_WORKER__WAITING": str(WAITING), "OAH_WORKER__PROFILES": f'["shell", "{AGENT}"]'}
    options: Any = {"workers": 1, "slots": SLOTS, "lease_seconds": 15, "ready_within": PATIENCE, "env": env}
    with ExitStack() as stack:
        fleet = stack.enter_context(Fleet(data_dir, database_url=database_url, starter=limit_api(starter), **options))
        add_history(database_url, range(history), workspaces=1)
        fleet.client.create_workspace("steady")
        fleet.client.update_workspace(HEAVY, max_active_runs=1)

        def join(name: str) -> Workspace:
            key = fleet.client.create_key(name, workspace=name, scopes=("read", "run"))["secret"]
            headers, limits = {"authorization": f"Bearer {key}"}, httpx.Limits(keepalive_expiry=5)
            http = httpx.Client(base_url=fleet.url, headers=headers, timeout=PATIENCE, trust_env=False, limits=limits)
            return Workspace(stack.enter_context(Client(fleet.url, key)), stack.enter_context(http), key)

        heavy, steady = join(HEAVY), join("steady")
        yield Neighbours(fleet, database_url, heavy, steady, steady.client.create_session("shell")["id"], history)


@contextmanager
def _flood(site: Neighbours, send: Callable[[int], object], *, senders: int = SENDERS) -> Iterator[None]:
    """Call `send` with rising numbers from several threads, without a pause."""
    stop, has_sent, numbers = threading.Event(), threading.Event(), itertools.count()

    def repeat() -> None:
        try:
            while not stop.is_set():
                send(next(numbers))
                has_sent.set()
        finally:
            has_sent.set()

    with ThreadPoolExecutor(senders) as threads:
        loops = [threads.submit(repeat) for _ in range(senders)]
        try:
            assert has_sent.wait(PATIENCE)
            yield
        finally:
            stop.set()
    for loop in loops:
        loop.result()
    site.cancel_heavy_runs()


def validate_costly_replies(site: Neighbours) -> AbstractContextManager[None]:
    session, client = site.open_heavy_session(AGENT), site.heavy.client

    def send(number: int) -> None:
        run = client.submit(session, "[[json {}]]", output_schema={**build_doubling_schema(), "title": str(number)})
        assert client.wait(run, timeout=PATIENCE)["error"]["code"] == "schema_too_complex"

    return _flood(site, send, senders=2)  # The second run begins as soon as the first has failed.


def compile_costly_schemas(site: Neighbours) -> AbstractContextManager[None]:
    path = f"/v1/sessions/{site.open_heavy_session(AGENT)}/runs"

    def send(number: int) -> None:
        body = {"input": "x", "output_schema": build_pattern_schema(400, salt=str(number))}
        response = site.heavy.call("POST", path, json=body)
        assert response.json()["code"] in ("schema_too_complex", "too_many_held_requests")

    return _flood(site, send, senders=2)


@contextmanager
def fill_with_waiting_runs(site: Neighbours) -> Iterator[None]:
    for _ in range(WAITING + SLOTS + 2):
        site.heavy.client.submit(site.open_heavy_session(), PARENT)

    def is_held_back() -> bool:
        reasons = (run["wait_reason"] or {} for run in site.list_heavy_runs("queued"))
        return any("waiting" in reason.get("limited_by", ()) for reason in reasons)

    eventually(is_held_back, within=PATIENCE, every=0.2, description="waiting runs to use up the workspace's room")
    yield
    assert len(site.list_heavy_runs("waiting_tool")) <= WAITING + SLOTS
    site.cancel_heavy_runs()


@contextmanager
def hold_streams(site: Neighbours) -> Iterator[None]:
    url, path = httpx.URL(site.fleet.url), f"/v1/sessions/{site.open_heavy_session()}/events"
    request = f"GET {path} HTTP/1.1\r\nHost: {url.host}\r\nAuthorization: Bearer {site.heavy.key}\r\n\r\n".encode()
    statuses: Counter[bytes] = Counter()
    with ExitStack() as stack:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * STREAMS), hard))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        for _ in range(STREAMS):
            connection = stack.enter_context(socket.create_connection((url.host, url.port), timeout=PATIENCE))
            connection.sendall(request)
            statuses[connection.recv(12, socket.MSG_WAITALL)[-3:]] += 1
        assert statuses.keys() == {b"200", b"429"} and statuses[b"200"] > API_FILES[0], statuses
        yield


@contextmanager
def hold_mcp_waits(site: Neighbours) -> Iterator[None]:
    """One key has 60 queued children and 20 open calls of `wait`."""
    children = [site.open_heavy_session() for _ in range(60)]
    for each in children:
        site.heavy.client.submit(each, "true", delay=3600)
    with psycopg.connect(site.database_url) as connection:  # The tool `delegate` would need a repository.
        connection.execute(
            "INSERT INTO delegations (session_id, workspace_id, lead, name, closes_with_lead)"
            " SELECT id, workspace_id, actor, id, false FROM sessions WHERE id = ANY(%s)",
            [children],
        )
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "wait"}}
    stop = threading.Event()

    def wait() -> None:
        while not stop.is_set():
            response = site.heavy.call("POST", "/v1/mcp", json=body).raise_for_status()
            assert stop.is_set() or "No result yet" in response.text, response.text

    def is_holding() -> bool:
        return (
            any(each.done() for each in waits)
            or 'oah_held_requests{kind="wait"} 20' in site.heavy.http.get("/metrics").text
        )

    with ThreadPoolExecutor(20) as threads:
        waits = [threads.submit(wait) for _ in range(20)]
        try:
            eventually(is_holding, within=PATIENCE, description="20 open waits")
            yield
        finally:
            stop.set()
            site.cancel_heavy_runs()
    for each in waits:
        each.result()


def filter_by_label(site: Neighbours) -> AbstractContextManager[None]:
    def send(number: int) -> None:
        response = site.heavy.call("GET", f"/v1/sessions?label=ticket={number % site.history}")
        assert len(response.json()["items"]) == 1

    return _flood(site, send)


def flood_submits(site: Neighbours) -> AbstractContextManager[None]:
    paths = [f"/v1/sessions/{site.open_heavy_session()}/runs" for _ in range(SENDERS)]
    return _flood(site, lambda number: site.heavy.call("POST", paths[number % SENDERS], json={"input": "true"}))


def flood_output(site: Neighbours) -> AbstractContextManager[None]:
    session, client = site.open_heavy_session(), site.heavy.client

    def send(_: int) -> None:
        for _ in client.events(client.submit(session, "yes | head -c 5000000")["id"]):
            pass

    return _flood(site, send, senders=2)


def flood_messages(site: Neighbours) -> AbstractContextManager[None]:
    client = site.heavy.client
    boxes = [client.create_mailbox()["address"] for _ in range(SENDERS)]

    def send(number: int) -> None:
        site.heavy.call("POST", f"/v1/mailboxes/{boxes[number % SENDERS]}/messages", json={"payload": "x" * 1_000})

    return _flood(site, send)


def flood_searches(site: Neighbours) -> AbstractContextManager[None]:
    return _flood(site, lambda number: site.heavy.call("GET", f"/v1/sessions?q=absent-{number}").raise_for_status())


CASES: dict[str, Callable[[Neighbours], AbstractContextManager[None]]] = {
    "costly_replies": validate_costly_replies,
    "costly_schemas": compile_costly_schemas,
    "waiting_runs": fill_with_waiting_runs,
    "streams": hold_streams,
    "mcp_waits": hold_mcp_waits,
    "labels": filter_by_label,
    "submits": flood_submits,
    "output": flood_output,
    "messages": flood_messages,
    "searches": flood_searches,
}
