"""Real Claude Code and Codex work as a lead and its children, against a scripted model."""

import json
import shutil
import signal
import threading
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from oah.adapters.mock_model import TOKENS
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.delegation_job import FILES, PROMPT, REPLY, DelegationJob, call_tool
from tests.support.mocks.git_server import SSH, Server
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.timeout(1200)

CLAUDE, CODEX = "claude-code-direct", "codex-direct"
TOOLS = {"delegate", "send", "wait", "list", "apply"}


@pytest.fixture
def model():
    with closing(DelegationJob()) as server:
        yield server


def providers(model):
    keys = {"ANTHROPIC_API_KEY": "dummy-anthropic-key", "OPENAI_API_KEY": "dummy-openai-key"}
    return {**keys, "ANTHROPIC_BASE_URL": model.url, "OPENAI_BASE_URL": f"{model.url}/v1"}


@pytest.fixture
def laptop(model):
    with open_laptop() as opened:
        opened.env |= {**providers(model), "PATH": real_agents.path("claude-code", "codex")}
        (opened.repository / "draft.txt").write_text("not committed\n")
        yield opened


def assert_lead_saw_all_results(model):
    for reply in ("The parser exists.", "The docs exist.", "The index exists."):
        assert reply in model.lead_saw


@pytest.mark.parametrize(("lead", "child"), [(CLAUDE, CODEX), (CODEX, CLAUDE)])
def test_one_command_puts_both_programs_to_work(laptop, model, lead, child):
    limits = ("--permissions", "edit", "--allow-host", "none", "--max-tokens", "10000")
    done = laptop.exec("--agent", lead, "--delegate-to", child, *limits, PROMPT)
    print(done.stderr)
    assert done.stdout == f"{REPLY}\n"
    assert {(laptop.repository / name).read_text() for name in FILES} == {"not committed\n"}
    assert_lead_saw_all_results(model)
    assert "Tabs or spaces?" in done.stderr and "[parser] > send" in done.stderr
    assert f"the lead and its children: tokens: {len(model.requests) * TOKENS} input" in done.stderr
    assert "\nthe lead alone: tokens: " in done.stderr
    assert "(permission)" not in done.stderr and "not applied" not in done.stderr
    assert "Waiting is free." in json.dumps(model.requests[0].tools)  # Neither program hides the descriptions.
    assert laptop.processes() == []


@pytest.mark.parametrize(("lead", "child"), [(CLAUDE, CODEX), (CODEX, CLAUDE)])
def test_variant_asks_only_about_edits(laptop, model, lead, child):
    model.escalates = True
    done = laptop.exec("--agent", lead, "--delegate-to", child, "--permissions", "ask", PROMPT, input="yes\n" * 5)
    asked = [line for line in done.stderr.splitlines() if "Allow this tool call" in line]
    assert [line.startswith("[") for line in asked] == [True] * 3 + [False] * 2, done.stderr
    assert done.stderr.count("@@\n+not committed\n\nquestion") == 2, done.stderr
    assert all((laptop.repository / name).exists() for name in FILES)


def test_variant_interrupt_stops_all_and_the_next_prompt_has_the_children(laptop, model):
    model.hold("Write the")
    with laptop.start("--agent", CLAUDE, "--delegate-to", CODEX, "--stdin", "ignore", PROMPT) as process:
        eventually(lambda: len(model.requests_containing("Write the")) == 2, within=200)
        process.send_signal(signal.SIGINT)
        shown = process.communicate(timeout=200)[1]
    assert (process.returncode, shown.count(f"{CODEX}: cancelled")) == (130, 2), shown
    assert laptop.processes() == []

    model.let_go()
    responses = iter([call_tool("delegate", {"name": "docs", "task": "Go on."}, is_codex=False)])
    model.next_planned = lambda request: next(responses, None)
    assert f"[docs] {CODEX}: completed" in laptop.exec("-c", "Continue.").stderr
    assert model.requests_containing("docs has finished")


def test_variant_one_limit_stops_all(laptop, model):
    options = ("--agent", CLAUDE, "--delegate-to", CODEX, "--permissions", "edit", "--max-tokens", str(5 * 2 * TOKENS))
    assert "usage_limit" in laptop.exec(*options, PROMPT, code=1).stderr
    assert len(model.requests) <= 5 + 2  # Each other agent may have had a request under way.


def run_job(client, model, server, lead, child):
    """Run the job in a published repository, and check its outcome."""
    fields = {"repository": {"url": f"ssh://127.0.0.1{server.path}"}, "auto_publish": "branch", "permissions": "edit"}
    session = client.create_session(lead, delegate_to=[child], env=providers(model), **fields)["id"]
    client.upload_file(session, "draft.txt", "not committed\n")
    run_id = client.submit(session, PROMPT, recovery={"max_attempts": 20})["id"]
    run = client.wait(run_id, timeout=1000)
    assert (run["error"], REPLY in client.output(run_id)) == (None, True), model.lead_saw[-3000:]
    assert (run["session_diff"]["files"], run["session_diff"]["insertions"]) == (4, 4)
    assert_lead_saw_all_results(model)
    tasks = client.runs(parent=run_id)
    assert sorted(each["input"] for each in tasks if each["input"]) == ["Write the docs.", "Write the parser."]
    assert run["publication"] and not any(each["publication"] for each in tasks)
    assert (len(client.sessions()), [each["unapplied"] for each in client.children(session)]) == (3, [False, False])
    return run


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path, {"README": b"An example.\n"})


@pytest.fixture
def settings(tmp_path):
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    return {
        "OAH_WORKER__PATH": f"{tmp_path}:{real_agents.path('claude-code', 'codex')}",
        "OAH_WORKER__PROFILES": json.dumps([CLAUDE, CODEX]),
        "OAH_WORKER__REPOSITORIES": "ssh://127.0.0.1",
        "OAH_WORKER__PARKED": "0",  # A message must start a finished child again.
        "OAH_BUS__IN_CONTROLLER": "false",
    }


def test_variant_on_one_slot(short_tmp, settings, model, server):
    with Fleet(
        short_tmp, workers=1, slots=1, lease_seconds=30, env=settings, starter=warm(), ready_within=180
    ) as fleet:
        run_job(fleet.client, model, server, CODEX, CLAUDE)


class Relay(BaseHTTPRequestHandler):
    """Passes calls to the API. Each tool's first call takes effect, but a process dies before it has a response."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        with suppress(httpx.TransportError, ConnectionError):
            response = httpx.post(
                self.server.api + self.path, content=body, headers=dict(self.headers), timeout=60, verify=False
            )
            tool = (json.loads(body).get("params") or {}).get("name")
            if response.status_code == 200 and self.server.strike(tool, self.headers["authorization"].split(".")[1]):
                return
            self.send_response_only(response.status_code)
            for header in response.headers.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(response.content)

    def do_GET(self):
        self.send_error(405)


@contextmanager
def relay():
    with ThreadingHTTPServer(("127.0.0.1", 0), Relay) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("victim", "lead", "child"), [("lead", CLAUDE, CODEX), ("child", CODEX, CLAUDE), ("api", CLAUDE, CODEX)]
)
def test_variant_kill_during_every_tool(postgres_server, settings, model, server, victim, lead, child):
    def strike(tool, run_id):
        if tool not in TOOLS - struck or (run := fleet.client.run(run_id))["parent_run_id"]:
            return False
        struck.add(tool)
        name = (
            victim if victim == "api" else fleet.worker_of(eventually(lambda: find_worker(run), within=120, every=0.5))
        )
        fleet.kill(name)
        if victim != "api":
            shutil.move(fleet.data_dir.with_name(name), fleet.data_dir.with_name(f"lost-{tool}"))
        fleet.restart(name)
        return True

    def find_worker(run):
        runs = [run] if victim == "lead" else fleet.client.runs(parent=run["id"])
        return next((fleet.client.attempts(each["id"])[-1]["worker_id"] for each in runs if each["attempt"]), None)

    def start_worker(words, *, env, **options):
        return warm()(words, env={**env, "OAH_API_URL": f"http://127.0.0.1:{calls.server_port}"}, **options)

    struck = set()
    settings["OAH_WORKER__CHECKPOINT_SECONDS"] = "5"
    with relay() as calls, fleet_with_separate_disks(postgres_server, settings, worker_starter=start_worker) as fleet:
        calls.api, calls.strike = fleet.url, strike
        run = run_job(fleet.client, model, server, lead, child)
    assert struck == TOOLS
    assert victim != "api" or run["attempt"] == 1
