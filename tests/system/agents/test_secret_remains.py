"""However a turn of a real program ends, its secret is then in no file of the home and in no snapshot."""

import pytest

from oah.adapters.mock_model import Response
from oah.adapters.sql.store import open_store
from oah.client import KeyedSession
from oah.core.model.runs.run import RunStatus
from tests.support import eventually
from tests.support.agents.conformance import SECONDS, unique
from tests.support.agents.real_agents import PROGRAMS, environment, program_of
from tests.support.checks.saved_home import read_saved_home

pytestmark = pytest.mark.timeout(900)


class Turn:
    """A turn that has used its secret in a command, and whose next command waits for the file `go`."""

    def __init__(self, stack, agent, *, env=None, reply="Done.", **options):
        self.stack, self.client, self.agent = stack, stack.fleet.client, agent
        self.key, self.secret, name = unique(), unique(), unique()
        self.env = environment(agent, stack.model.url, stack.root / unique()) | (env or {})
        del self.env["PATH"]
        self.client.set_secret(name, self.secret)
        own = self.env | {"CRM_TOKEN": {"secret": name}}
        command = 'test -n "$CRM_TOKEN" && touch started; until test -e go; do sleep 0.1; done'
        prompt = stack.model.plan(self.shell("true"), self.shell(command), *[reply] * 5)
        session = KeyedSession(self.key, agent, update=True, permissions="all", env=own)
        self.run = self.client.submit(session, prompt, **options)
        self.cwd = eventually(self.find_directory, within=SECONDS, every=0.3, description="the command")

    def find_directory(self):
        started = self.find("started")
        assert started or not self.client.run(self.run)["error"], self.client.run(self.run)["error"]
        return started and started[0].parent

    def shell(self, command):
        return PROGRAMS[program_of(self.agent)].call_shell(command, escalate=False)

    def find(self, pattern):
        directories = self.stack.fleet.data_dir.rglob(self.run["session_id"])
        return [path for each in directories if each.is_dir() for path in each.rglob(pattern) if path.is_file()]

    def send_without_secret(self, text, **options):
        session = KeyedSession(self.key, self.agent, update=True, permissions="read_only", env=self.env)
        return self.client.submit(session, text, **options)

    def list_copies(self, paths):
        return [str(path) for path in paths if self.secret.encode() in read_if_present(path)]

    def is_in_snapshot(self):
        store = open_store(f"sqlite:///{self.stack.fleet.data_dir}/oah.db")
        try:
            return self.secret in read_saved_home(store, self.run["session_id"])
        finally:
            store.close()


def read_if_present(path):
    try:
        return path.read_bytes()
    except OSError:
        return b""


def finish(turn):
    (turn.cwd / "go").touch()


def interrupt(turn):
    turn.client.wait(turn.send_without_secret("Stop.", on_busy="interrupt"), timeout=SECONDS)


def roll_back(turn):
    turn.client.wait(turn.send_without_secret("Stop.", on_busy="rollback"), timeout=SECONDS)


def kill_worker(turn):
    turn.stack.fleet.kill(0)
    copies = turn.list_copies(turn.find("*"))
    turn.stack.fleet.restart(0)
    turn.stack.fleet.wait_workers(within=SECONDS)
    assert copies == []


REJECTION = Response(status=400, error=("invalid_request_error", "No"))
ENDINGS = {
    "reply": (RunStatus.COMPLETED, finish, {}),
    "cancel": (RunStatus.CANCELLED, lambda turn: turn.client.cancel(turn.run), {}),
    "forced-cancel": (RunStatus.CANCELLED, lambda turn: turn.client.cancel(turn.run, force=True), {}),
    "interrupt": (RunStatus.CANCELLED, interrupt, {}),
    "rollback": (RunStatus.CANCELLED, roll_back, {}),
    "timeout": (RunStatus.TIMED_OUT, lambda turn: None, {"timeout": 25}),
    "provider-error": (
        RunStatus.FAILED,
        finish,
        {"reply": REJECTION},
    ),
    "killed-worker": (RunStatus.FAILED, kill_worker, {"recovery": {"strategy": "fail"}}),
}
"""Each way to leave the status `running` for good. A retry or a requeue starts with one of them."""


def test_every_final_status_has_an_ending():
    assert {status for status, _, _ in ENDINGS.values()} == {each for each in RunStatus if each.terminal}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("agent", ["codex-direct", "claude-code-direct"])
def test_secret_is_in_no_file_after_its_turn(stack, agent, ending):
    status, end, options = ENDINGS[ending]
    turn = Turn(stack, agent, **options)
    end(turn)
    assert turn.client.wait(turn.run, timeout=SECONDS)["status"] == status
    assert (turn.list_copies(turn.find("*")), turn.is_in_snapshot()) == ([], False)
    turn.client.close_session(turn.run["session_id"], cancel=True)


@pytest.mark.parametrize("agent", ["codex-direct", "codex-acp", "codex"])
def test_codex_saves_no_secret_in_a_directory_that_the_session_chose(stack, agent):
    (chosen := stack.root / unique()).mkdir()
    provider = f'{{name = "Mock", base_url = "{stack.model.url}/v1", env_key = "OPENAI_API_KEY"}}'
    settings = ['model_provider = "mock"', f"model_providers.mock = {provider}", "features.plugins = false"]
    (chosen / "config.toml").write_text("\n".join([*settings, "analytics.enabled = false"]))
    turn = Turn(stack, agent, env={"CODEX_HOME": str(chosen)})
    files = list(chosen.rglob("*"))
    assert (any("rollout" in each.name for each in files), turn.list_copies(files)) == (True, [])
    turn.client.close_session(turn.run["session_id"], cancel=True)
