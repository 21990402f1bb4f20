"""Type the README's blocks and two guides' first blocks, in a clean home, with the real programs and a mock model."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from oah.adapters.mock_model import mock_model
from tests.support import eventually
from tests.support.agents.real_agents import path
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.servers.conda import conda_bin
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1200)

FORWARDED = ("UV_", "SSL_CERT_")
"""The variables with which this host reaches its package index."""
OWN_NETWORK = (
    "unshare",
    "--net",
    "sh",
    "-c",
    'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec env -u OAH_API_PORT "$@"',
    "sh",
)
"""Other tests may use the default ports of the three processes."""


def read_blocks(page):
    """Return the commands or the code of each block. A console block's other lines are its output."""
    found = re.findall(r"```(\w+)\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return [
        "\n".join(re.findall(r"^\$ (.*)", text, re.MULTILINE)) if kind == "console" else text
        for kind, text in found
        if kind != "mermaid"
    ]


@pytest.fixture
def model():
    with mock_model() as server:
        yield server


@pytest.fixture
def laptop(model):
    with open_laptop() as opened:
        files = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT)
        subprocess.run(["xargs", "-0", "cp", "--parents", "-t", opened.repository], input=files, cwd=ROOT, check=True)
        opened.env |= {name: value for name, value in os.environ.items() if name.startswith(FORWARDED)}
        opened.env |= {
            "PATH": f"{opened.home}/.local/bin:{conda_bin('uv')}:{path('claude-code', 'codex')}",
            "UV_PYTHON": os.path.realpath(sys.executable),
            "ANTHROPIC_BASE_URL": model.url,
            "OPENAI_BASE_URL": f"{model.url}/v1",
        }
        yield opened


def type_block(laptop, block, *, typed="", cwd=None, prefix=()):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    options = {"cwd": cwd or laptop.repository, "env": laptop.env, "text": True, "start_new_session": True}
    with subprocess.Popen([*prefix, "bash", "-ec", block], **options, **pipes) as shell:
        try:
            output, errors = shell.communicate(typed, timeout=300)
        except subprocess.TimeoutExpired:
            os.killpg(shell.pid, signal.SIGKILL)
            raise
    assert shell.returncode == 0, f"{block}\n{output}{errors}"
    return output


@contextmanager
def run_oah_up(laptop, directory):
    with subprocess.Popen(["oah", "up"], cwd=directory, env=laptop.env) as up:
        try:
            type_block(laptop, "until oah doctor >/dev/null 2>&1; do sleep 1; done", cwd=directory)
            yield
            up.send_signal(signal.SIGINT)
            up.wait(120)
        finally:
            up.send_signal(signal.SIGTERM)


def test_blocks_work_when_typed(laptop, model):
    prompt, install, shell, make, start, program, application = read_blocks("README.md")
    processes = read_blocks("docs/how-to/deploy.md")[0]
    delegation = read_blocks("docs/how-to/delegate.md")[0]
    type_block(laptop, make.replace("make ", "make --dry-run "))  # CI runs both targets itself.
    type_block(laptop, install)
    *prepare, last = start.splitlines()
    assert last == "oah up"
    trial = Path(type_block(laptop, "\n".join([*prepare, "pwd"])).splitlines()[-1])
    assert type_block(laptop, processes, prefix=OWN_NETWORK) == "hello\n"
    eventually(lambda: "/bin/oah-" not in str(laptop.processes()), within=120, every=0.5)

    (trial / "ticket.py").write_text(program)
    with run_oah_up(laptop, trial):
        defaults = f"oah workspace defaults --env ANTHROPIC_BASE_URL={model.url} --env HTTPS_PROXY={model.url}"
        type_block(laptop, defaults, cwd=trial)
        assert "heard=Draft a reply about a late order" in type_block(laptop, application, typed="dummy-key\n")

    laptop.env |= {"HTTPS_PROXY": model.url, "NO_PROXY": "127.0.0.1"}  # Keeps the programs' requests on this machine.
    project = laptop.home / "project"
    subprocess.run(["git", "init", "-q", project], check=True)
    follow_up = re.search(r"`(oah exec -c .*?)`", (ROOT / "README.md").read_text())[1]
    prompts = f"export ANTHROPIC_API_KEY=dummy-key\n{prompt}\n{follow_up}"
    assert "turns=2 heard=Now add a test" in type_block(laptop, prompts, cwd=project)
    assert type_block(laptop, shell, cwd=project) == "hello\n"
    laptop.env |= {"ANTHROPIC_API_KEY": "dummy-key", "OPENAI_API_KEY": "dummy-key"}
    assert "you write the parser" in type_block(laptop, delegation, cwd=project)
    type_block(laptop, "oah down", cwd=project)
    eventually(lambda: not laptop.processes(), within=120, every=0.5)
