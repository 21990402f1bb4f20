"""The README's quick start: `oah up` and `oah exec` in a new git repository, with default settings."""

import json
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.up.test_system import OAH, Up
from tests.support.doc_examples import console_examples
from tests.support.mock_llm import TOKENS, WRONG_KEY, MockModel, mock_model
from tests.support.real_agents import path

pytestmark = [pytest.mark.timeout(900), pytest.mark.parametrize("agent", ["codex", "claude-code"])]

README = [example.command for example in console_examples("README.md")]
REPLY = "Created **hello.txt**:\n\n```\nhello\n```"


@pytest.fixture(scope="module")
def model() -> Iterator[MockModel]:
    with mock_model() as server:
        yield server


@pytest.fixture(scope="module")
def up() -> Iterator[Up]:
    secrets = {found[1]: "dummy-key" for line in README if (found := re.fullmatch(r"(\w+)=\S+ oah up", line))}
    env = {"PATH": path("codex", "claude-code"), **secrets, "OAH_SECRET_WRONG": WRONG_KEY}
    with tempfile.TemporaryDirectory(prefix="oah-q-", ignore_cleanup_errors=True) as directory:
        subprocess.run(["git", "init", "-q", directory], check=True)
        stack = Up(Path(directory, ".oah"), env={**env, "OAH_LEASE_SECONDS": "30"})
        try:
            stack.wait_for("ready: ", within=120)
            yield stack
        finally:
            stack.process.terminate()
            stack.process.wait(120)


def oah_exec(up: Up, model: MockModel, agent: str, *arguments: str, secret: str | None = None):
    """Run the README's command for `agent` against the mock model, with `arguments` in place of its prompt."""
    cwd = up.data_dir.parent
    provider, url = ("OPENAI", f"{model.url}/v1") if agent == "codex" else ("ANTHROPIC", model.url)
    [line] = [line for line in README if line.startswith(f"oah exec --agent {agent} ")]
    if secret:
        line = line.replace(f"={provider} ", f"={secret} ")
    options = [*shlex.split(line)[2:-1], "--env", f"{provider}_BASE_URL={url}"]
    if agent == "codex":  # Keep its request for an announcement on this machine.
        options += ["--env", f"HTTPS_PROXY={model.url}"]
    env = {**up.env, "OAH_API_URL": f"http://127.0.0.1:{up.port}"}
    command = [*OAH, "exec", *options, *arguments]
    return subprocess.run(command, cwd=cwd, env=env, input="", capture_output=True, text=True, timeout=400)


def test_exec_edits_a_file_and_returns_reply_tokens_and_diff(up: Up, model: MockModel, agent: str):
    file = up.data_dir.parent / "hello.txt"
    if agent == "codex":
        tool = 'exec_command {"cmd": "echo hello > hello.txt"}'
    else:
        tool = "Write " + json.dumps({"file_path": str(file), "content": "hello\n"})
    done = oah_exec(up, model, agent, "--json", f"Create hello.txt [[use:{tool}]]{model.script(REPLY)}")
    assert done.returncode == 0, done.stdout + done.stderr
    run = json.loads(done.stdout)
    assert (run["status"], run["output"], file.read_text()) == ("completed", REPLY, "hello\n")
    assert (run["usage"]["input_tokens"], run["usage"]["output_tokens"]) == (2 * TOKENS, 2 * TOKENS)
    assert run["patch"].count("diff --git") == 1
    subprocess.run(["git", "apply", "--reverse"], input=run["patch"], text=True, cwd=file.parent, check=True)
    assert not file.exists()


def test_exec_with_a_wrong_key_fails_with_the_reason(up: Up, model: MockModel, agent: str):
    done = oah_exec(up, model, agent, "Create hello.txt", secret="WRONG")
    assert (done.returncode, done.stdout) == (1, "")
    assert "provider_authentication" in done.stderr
    assert "Incorrect API key provided" in done.stderr
