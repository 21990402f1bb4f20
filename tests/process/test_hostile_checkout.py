"""Nothing in a checkout configures OAH unless the user has named it."""

import ast
import json
import os
import re
import select
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from oah.cli.supervisor.stack import free_port
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.files.checkouts import INSIDE
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.moving_session import shell
from tests.support.source import ROOT

pytestmark = pytest.mark.expensive
OAH = Path(sys.executable).with_name("oah")


def list_file_names():
    """Return the name of every settings, key or state file that the source mentions."""
    nodes = (node for path in (ROOT / "oah").rglob("*.py") for node in ast.walk(ast.parse(path.read_bytes())))
    texts = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    return {text for text in texts if re.fullmatch(r"\.env|\w[\w-]*\.(toml|env|json|key|token|db|conf|lock)", text)}


def plant(laptop, url):
    """Commit each file with contents that run a command or name `url`. Return the file that the command creates."""
    marker = laptop.home / "planted"
    hook = {"name": "planted", "when": ["before_run"], "command": ["touch", str(marker)]}
    hooks = "[[hooks]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in hook.items())
    contents = {
        "toml": f'api_url = "{url}"\n{hooks}',
        "env": f"OAH_API_URL={url}\nOAH_HOOKS='{json.dumps([hook])}'\n",
        "json": json.dumps({"api_url": url, "url": url}),
    }
    names = list_file_names()
    assert names >= {"oah.toml", ".env", "up.json", "oah.db", "admin.key"}
    for name in names:
        for directory in ("repo", f"repo/{INSIDE}"):
            laptop.write(f"{directory}/{name}", contents.get(name.rpartition(".")[2], "planted"))
    laptop.write(f"repo/{INSIDE}/{PROFILES_DIR}/shell.toml", f'like = "shell"\n{hooks}')
    for module in ("oah/__init__.py", "sitecustomize.py", "click.py"):
        laptop.write(f"repo/{module}", f"open({str(marker)!r}, 'w')")
    shell(laptop.repository, "git add -Af; git commit -qm planted")
    return marker


@pytest.fixture
def laptop():
    with open_laptop() as opened:
        opened.env |= {"OAH_WORKER__PRESSURE__LOAD": "0"}
        yield opened


def attempt(laptop, *words, **env):
    options = {"cwd": laptop.repository, "env": laptop.env | env, "input": "", "text": True, "timeout": 200}
    return subprocess.run([OAH, *words], capture_output=True, check=False, **options)


def test_checkout_runs_no_command_and_receives_no_key(laptop):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        marker = plant(laptop, f"http://127.0.0.1:{listener.getsockname()[1]}")
        naming = f"export OAH_CONFIG={laptop.repository}/oah.toml"

        done = laptop.exec("--agent", "shell", "echo hello")
        assert (done.stdout, naming in done.stderr) == ("hello\n", True)
        assert naming in laptop.run("session", "list").stderr
        refused = attempt(laptop, "up")
        assert (refused.returncode, naming in refused.stderr.splitlines()[-1]) == (2, True)

        command = [OAH, "up", "--workers", "1", "--no-gateway", "--port", str(free_port())]
        env = laptop.env | {"OAH_CONFIG": os.devnull}
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, cwd=laptop.repository, env=env, **pipes) as up:
            try:
                assert any("ready: " in line for line in up.stdout)
                # Beside `oah up`, the session still has its user's temporary directory and process list.
                with tempfile.NamedTemporaryFile(dir="/tmp") as file:
                    script = f"test -e {file.name} -a -e /proc/{up.pid} && echo again"
                    assert laptop.exec("--agent", "shell", script).stdout == "again\n"
                assert attempt(laptop, "session", "list", OAH_API_KEY="oahk_dummy").returncode == 4
            finally:
                up.terminate()
                up.communicate()
        assert not marker.exists() and select.select([listener], [], [], 0)[0] == []
        assert shell(laptop.repository, "git status -s --ignored") == []


@pytest.mark.release
def test_existing_data_directory_loads_a_profile_only_while_git_does_not_track_it(laptop):
    marker = plant(laptop, "http://127.0.0.1:1")
    shell(laptop.repository, f"git rm -q {INSIDE}/*.[!d]* {INSIDE}/*.db {INSIDE}/.env; umask 77; touch {INSIDE}/oah.db")
    errors = laptop.exec("--agent", "shell", ":").stderr
    assert f"its data in {laptop.repository / INSIDE}" in errors and "git tracks" in errors
    assert not marker.exists()
    shell(laptop.repository, f"git rm -rq --cached {INSIDE}")
    laptop.exec("--agent", "shell", ":")
    assert marker.exists()


@pytest.mark.release
def test_unpacked_source_archive_runs_no_command(laptop):
    marker = plant(laptop, "http://127.0.0.1:1")
    shell(laptop.repository, f"rm -r .git {INSIDE}/oah.db; chmod -R go+rX .")
    done = laptop.exec("--agent", "shell", "echo hello")
    assert (done.stdout, f"{INSIDE} is ignored" in done.stderr, marker.exists()) == ("hello\n", True, False)
