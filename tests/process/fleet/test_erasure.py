"""An erasure leaves none of a conversation's content in any store or on any disk, and touches nothing else.

The request schemas of the HTTP API decide which fields must carry the marker.
"""

import base64
import json
import os
import re
import signal
import sys
from pathlib import Path

import pytest

from oah.api.openapi.document import build_openapi
from oah.bootstrap.features import list_routers
from oah.core.policy.webhooks.delivery import EVENT_GROUPS
from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.checks import markers
from tests.support.harnesses.delegation import build_tool_command
from tests.support.mocks.git_server import SSH, Server
from tests.support.mocks.receiver import receiving

pytestmark = pytest.mark.timeout(600)

SECRET, NEIGHBOUR = "hunter2marker", "neighbourmarker"
UNMARKED_FIELDS = {
    "It names something that exists without the conversation.": """
        agent pool workspace delegate_to cwd worktree.repo worktree.ref callback repository repository.url
        repository.name repository.pool repository.ref repository.base repository.reads repository.secret
        repository.api_secret repository.signing_secret repository.app_id repository.directory
    """,
    "Only a stored repository can have it.": """
        repository.env repository.environment_branches repository.sensitive_files
    """,
    "It is an ID, a digest or a word from a fixed list.": """
        run_id run_ids session_id parent_run_id snapshot attachments.sha256 retry.on priority
        require_diff publish.require_diff dry_run_id
    """,
}
SELECTIONS = ("filter", "only_if")
"""These select runs for an operator's bulk action, and belong to no conversation."""
INITIALIZED = {"protocolVersion": 1, "agentCapabilities": {"loadSession": True, "mcpCapabilities": {"http": True}}}
PROFILE = f"""name = "coder"
kind = "acp"
steer = true
argv = {json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])}

[env]
RESPONSES = {json.dumps(json.dumps({"initialize": {"result": INITIALIZED}}))}

[options]
model.env.MODEL = "{{value}}"
instructions.env.INSTRUCTIONS = "{{value}}"
[options.permissions.ask]
[options.permissions.all]
[options.delegate_to]
"""


def list_text_fields(schema, schemas, path=()):
    """Yield the path of each string and each free object in a request's schema."""
    if "$ref" in schema:
        schema = schemas[schema["$ref"].rpartition("/")[2]]
    for each in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *filter(None, [schema.get("items")])):
        yield from list_text_fields(each, schemas, path)
    for name, each in schema.get("properties", {}).items():
        yield from list_text_fields(each, schemas, (*path, name))
    is_text = schema.get("type") == "string" and {"enum", "const", "format"}.isdisjoint(schema)
    if is_text or (schema.get("type") == "object" and "properties" not in schema):
        yield path


def has_marker(value, path, marker):
    if isinstance(value, list):
        return any(has_marker(each, path, marker) for each in value)
    if not path:
        return bool(markers.find_marker({"": json.dumps(value).encode()}, marker))
    return isinstance(value, dict) and has_marker(value.get(path[0]), path[1:], marker)


def list_unmarked_fields(requests, marker):
    """Return the text fields of the routes for sessions and runs in which no request has sent the marker."""
    document = build_openapi(list_routers(), "0")
    excused = " ".join(UNMARKED_FIELDS.values()).split()
    missing = []
    for route, methods in document["paths"].items():
        for method, operation in methods.items() if route.startswith(("/v1/sessions", "/v1/runs")) else ():
            pattern = f"{method.upper()} {re.sub(r'{[a-z_]+}', '[a-z]+_[^/]+', route)}"
            bodies = [body for line, body in requests if re.fullmatch(pattern, line)]
            schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
            for path in set(list_text_fields(schema, document["components"]["schemas"])):
                name = ".".join(path).removeprefix("session.").removeprefix("items.")
                is_excused = name in excused or path[0] in SELECTIONS
                if not is_excused and not has_marker(bodies, path, marker):
                    missing.append(f"{method} {route} {'.'.join(path)}")
    return sorted(missing)


class Conversation:
    """Sends one marker through everything that a caller and an agent can fill."""

    def __init__(self, fleet, server, marker):
        self.client = fleet.client
        self.api = Api(fleet)
        self.marker = marker
        self.requests = []
        self.url = f"ssh://127.0.0.1{server.path}"
        self.session = None

    def call(self, method, path, body):
        self.requests.append((f"{method} {path}", body))
        headers = {"Idempotency-Key": f"{self.marker}{len(self.requests)}"}
        return self.api.call(method, path, body, headers={} if path.endswith(":batch") else headers)

    def build_settings(self, suffix=""):
        marker = self.marker + suffix
        texts = dict.fromkeys(("title", "instructions", "model"), marker)
        documents = {name: {marker: marker} for name in ("env", "labels", "metadata")}
        server = {"command": marker, "args": [marker], "env": {marker: marker}}
        return {**texts, **documents, "mcp_servers": {marker: server}, "allowed_hosts": [f"{marker}.test"]}

    def build_session(self):
        marker = self.marker
        repository = {
            **dict.fromkeys(("setup", "check"), f"echo {marker}"),
            "setup_inputs": [marker],
            "url": self.url,
            "author": f"{marker} <{marker}@example.test>",
            "branch": f"{marker}/{{session}}",
            "environment_file": f"# {marker}",
            "known_hosts": f"# {marker}",
            "setup_hosts": [f"{marker}.test"],
            "web_url": f"https://127.0.0.1/team/{marker}",
        }
        fields = {"agent": "coder", "key": marker, "delegate_to": ["coder"], "permissions": "ask"}
        return {**fields, **self.build_settings(), "repository": repository}

    def build_run(self, *script, publishes=True):
        marker = self.marker
        return {
            "input": json.dumps([*script, ["say", json.dumps({"reply": marker})]]),
            "metadata": {marker: marker},
            "attachments": [{"name": f"{marker}.txt", "data": base64.b64encode(marker.encode()).decode()}],
            "output_schema": {"type": "object", "title": marker},
            "publish": {"title": marker, "body": marker, "pull_request": False} if publishes else None,
        }

    def submit(self, *script, publishes=False):
        body = self.build_run(*script, publishes=publishes)
        return self.call("POST", f"/v1/sessions/{self.session}/runs", body)["id"]

    def finish(self, run, status="completed"):
        found = self.client.wait(run, timeout=120)
        assert found["status"] == status, found["error"]
        return run

    def await_status(self, run, status):
        def has_status():
            found = self.client.run(run)
            if found["ended_at"]:
                raise RuntimeError(f"the run ended before it was {status}: {self.client.result(run)}")
            return found["status"] == status

        eventually(has_status, within=60, every=0.1, description=status)

    def write_files(self):
        marker = self.marker
        self.session = self.call("POST", "/v1/sessions", self.build_session())["id"]
        self.client.upload_file(self.session, f"up-{marker}", marker)
        write = f'for each in . "$HOME" "$TMPDIR" "$OAH_SCRATCH"; do echo {marker} >> "$each/{marker}.out"; done'
        self.finish(self.submit(["shell", f"{write}; echo {marker} >&2"], ["say", " " * 1000, 300]))

    def change_settings_and_publish(self):
        """The agent only echoes the first prompt after a change, because that starts with the new instructions."""
        marker, path = self.marker, f"/v1/sessions/{self.session}"
        session = {**self.build_session(), **self.build_settings("b"), "update": True}
        self.finish(self.call("POST", "/v1/runs", {**self.build_run(), "session": session})["id"])
        self.call("PATCH", path, self.build_settings("c"))
        self.finish(self.submit(publishes=True))
        self.finish(self.call("POST", f"{path}/publish", {"title": marker, "body": marker})["id"])

    def interact(self):
        """Answer a question, and report on the run while it waits for steering."""
        marker = self.marker
        # Each of the two messages can end one wait, so the last wait lasts until the cancel.
        run = self.submit(["ask", f"echo {marker}"], *[["wait"]] * 3)
        path = f"/v1/runs/{run}"
        self.await_status(run, "waiting_tool")
        self.call("POST", f"{path}/input", {"input": "no", "reason": marker})
        self.await_status(run, "running")
        self.call("POST", f"{path}/steps", {"name": marker, "data": {marker: marker}})
        self.call("POST", f"{path}/progress", {"text": marker})
        self.call("POST", f"{path}/wait", {"reason": marker})
        self.call("POST", f"{path}/input", {"input": marker})
        self.call("POST", f"/v1/sessions/{self.session}/messages", {"text": marker})
        self.client.cancel(run)
        self.finish(run, "cancelled")

    def fail_and_rewind(self):
        marker = self.marker
        item = self.build_run(["respond", {"error": {"code": -32603, "message": marker}}])
        self.call(
            "POST", "/v1/runs:batch", {"items": [{**item, "session_id": self.session, "idempotency_key": marker}]}
        )
        run = self.client.runs(session=self.session)[0]["id"]
        self.finish(run, "failed")
        self.call("PATCH", f"/v1/runs/{run}", {"note": marker})
        self.call("POST", f"/v1/runs/{run}/requeue", {"reason": marker})
        self.finish(run, "failed")
        self.call("POST", "/v1/runs/requeue", {"run_ids": [run], "reason": marker})
        self.finish(run, "failed")
        self.session = self.client.fork_session(self.session, rewind=True)["id"]

    def create_children(self):
        """Let the agent delegate a task, and create a session with its own key."""
        marker = self.marker
        task = json.dumps([["shell", f"echo {marker} > child"], ["say", marker]])
        delegate = build_tool_command("delegate", name=marker, task=task)
        headers = '-H "authorization: Bearer $OAH_RUN_KEY" -H content-type:application/json'
        create = f"curl -fsS {headers} -d '{json.dumps({'title': marker})}' $OAH_API_URL/v1/sessions"
        script = f"({delegate}; {build_tool_command('wait')}; . $OAH_SCRATCH/run.env; {create}) >&2"
        self.finish(self.submit(["shell", script]))
        self.client.create_schedule(f"every-{marker}", "@yearly", run={"input": marker}, session_id=self.session)

    def use_a_terminal(self):
        """Give the key to a shell, whose terminal is recorded."""
        self.client.close_session(self.session, cancel=True)
        self.session = self.client.create_session("shell", key=self.marker)["id"]
        self.finish(self.client.submit(self.session, f"echo {self.marker} | tee file")["id"])


@pytest.mark.parametrize("dialect", ["sqlite", "postgresql"])
def test_erasure_leaves_nothing_of_a_conversation_and_all_of_its_neighbour(
    dialect, request, start_fleet, short_tmp, valkey_server, receiver, tmp_path
):
    def find(marker):
        stores = markers.read_tables(fleet.plan.env["OAH_DATABASE_URL"]) | markers.read_redis(
            valkey_server.client().execute_command
        )
        found = markers.find_marker(stores | markers.read_files(short_tmp), marker)
        # This worker's git cache has the branches that were pushed to the server.
        return [name for name in found if not name.startswith("worker-2/repositories/")]

    def list_places(marker):
        return {"/".join(Path(name).parts[: 2 if name.startswith("blobs") else 1]) for name in find(marker)}

    def assert_only(marker, places):
        assert list_places(marker) == places, "\n".join(
            each for each in find(marker) if not each.startswith(tuple(places))
        )
        return True

    valkey_server.reset()
    server = Server(tmp_path, {"README": b"shop\n"})
    (short_tmp / "d/agents.d").mkdir(parents=True)
    (short_tmp / "d/agents.d/coder.toml").write_text(PROFILE)
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    env = {
        "PATH": f"{tmp_path}:{os.defpath}",
        "OAH_HOMES_MODE": "archived",
        "OAH_BLOBS_DIR": str(short_tmp / "blobs"),
        "OAH_RETENTION__EVERY_SECONDS": "1",
        "OAH_WEBHOOKS__ALLOW_PRIVATE": "true",
        "OAH_WORKER__REPOSITORIES": "ssh://127.0.0.1",
    }
    disks = {name: short_tmp / name for name in ("worker-1", "worker-2")}
    for disk in disks.values():
        disk.mkdir()
        (disk / "agents.d").symlink_to(short_tmp / "d/agents.d")
    fleet = start_fleet(
        database_url=request.getfixturevalue("postgres_fresh_url") if dialect == "postgresql" else None,
        redis_url=valkey_server.url,
        lease_seconds=30,
        env=env,
        own={name: {"OAH_DATA_DIR": str(disk)} for name, disk in disks.items()},
    )
    client = fleet.client
    client.create_webhook(receiver.url, events=list(EVENT_GROUPS))
    secret, neighbour = (Conversation(fleet, server, marker) for marker in (SECRET, NEIGHBOUR))
    client.cordon("worker-2")
    neighbour.write_files()
    secret.write_files()
    secret.create_children()
    secret.interact()
    fleet.kill("worker-1", signal.SIGTERM, reap=90)
    client.uncordon("worker-2")
    # A pushed branch belongs to the repository, so any later clone and its shared base would have the marker.
    secret.change_settings_and_publish()
    secret.fail_and_rewind()
    secret.use_a_terminal()
    assert list_unmarked_fields(secret.requests, SECRET) == []
    blobs = {f"blobs/{name}" for name in ("homes", "outputs", "recordings")}
    assert {"runs", "audit", "webhook_deliveries", "messages", "run_settings", *disks, *blobs} <= list_places(SECRET)
    bases, usage = markers.read_files(short_tmp / "blobs/bases"), client.usage("default")
    assert bases and not markers.find_marker(bases, SECRET)

    # An active run keeps the request from finishing the erasure, which leaves that to the leader.
    secret.await_status(client.submit(secret.session, f"echo {SECRET}; sleep 600")["id"], "running")
    fleet.signal("worker-2", signal.SIGSTOP)
    erasure = client.erase(key=SECRET, cancel=True)
    fleet.signal("worker-2", signal.SIGCONT)
    assert (erasure["state"], len(erasure["session_ids"]), erasure["kept_forks"]) == ("erasing", 5, [])
    eventually(lambda: client.erasure(erasure)["state"] == "erased", within=60, every=0.2)
    eventually(lambda: assert_only(SECRET, {"worker-1"}), within=20, every=1)
    fleet.restart("worker-1")
    eventually(lambda: assert_only(SECRET, set()), within=30, every=1)

    assert markers.read_files(short_tmp / "blobs/bases").items() >= bases.items()
    assert client.usage("default") == usage
    assert len(client.audit(action="session.erased")) == 5
    client.cordon("worker-1")  # The other worker must restore the neighbour from its snapshot and the shared base.
    neighbour.finish(neighbour.submit(["shell", f"cat README ~/{NEIGHBOUR}.out > both"]))
    assert client.download_file(neighbour.session, "both").split() == [b"shop", NEIGHBOUR.encode()]


@pytest.fixture
def receiver():
    with receiving() as started:
        yield started
