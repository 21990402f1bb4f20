"""Every command of the command tree, on a project that has only private data."""

import json
import os
import select
import socket
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest import mock

import click
import pytest
from click.testing import CliRunner

from oah.cli.commands.serve import ServeCommand
from oah.cli.errors import Exit
from oah.cli.main import oah
from oah.cli.supervisor.control import SOCKET_FILE, read_token
from oah.cli.supervisor.instance_lock import LOCK_FILENAME
from tests.support.harnesses.laptop import laptop as open_laptop

pytestmark = pytest.mark.expensive

OWN_SERVERS = {"up", "down", "exec", "worker supervise", "data move", "data delete"}
"""They start, stop or move a server themselves, as does each `ServeCommand`."""
ELSEWHERE = {"login", "gateway check", "run wait-children", "bus status", "bus trace", "bus redrive", "bus setup"}
"""They need another server, a bus or a run of their own."""
SAMPLES = {"cron": "0 0 1 1 *", "url": "https://example.invalid/a.git", "file": "sample", "source": "sample"}
ARGUMENTS = {
    "agent check": "shell",
    "apply": "oah-env.toml",
    "blobs copy": "../blobs",
    "cap set": "profile other 1",
    "change start": "sample true --repo sample",
    "console": "--no-open",
    "dead-letter purge": "sample --yes",
    "dead-letter redrive": "sample",
    "key revoke": "sample",
    "mailbox send": "sample text",
    "pause": "pool other",
    "resume": "pool other",
    "pool reserve": "other --clear",
    "repo set": "sample --check true",
    "requeue": "{run_id} sample",
    "run cancel": "{run_id}",
    "run export": "../export",
    "run input": "{run_id}",
    "run submit": "{session_id} true",
    "schedule create": "sample @yearly true --agent shell",
    "schedule update": "sample --cron @daily",
    "session create": "--agent shell",
    "session erase": "--session-key absent --yes",
    "session resume": "{session_id}",
    "session update": "{session_id} --withdraw-approvals",
    "top": "--once",
    "webhook update": "sample --off",
    "worker cordon": "sample",
    "worker drain": "sample",
    "worker uncordon": "sample",
    "workspace update": "default --weight 2",
}


def list_commands(group, path=()):
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from list_commands(command, (*path, name))
        elif not isinstance(command, ServeCommand):
            yield " ".join((*path, name)), command


COMMANDS = {name: command for name, command in list_commands(oah) if name not in OWN_SERVERS | ELSEWHERE}


class Project:
    """Its real server is hidden. A command that starts one is connected to that, which saves seconds each time."""

    def __init__(self, laptop):
        self.laptop, self.starts = laptop, 0
        run = json.loads(laptop.exec("--agent", "shell", "--json", "true").stdout)
        self.ids = {"run_id": run["id"], "session_id": run["session_id"]}
        laptop.oah("console", "--no-open")
        self.data_dir = Path(laptop.oah("data", "path").strip())
        self.socket = (self.data_dir / SOCKET_FILE).rename(laptop.home / "hidden")

    def run(self, *words):
        real = subprocess.Popen

        def start(command, **options):
            if "oah.cli.supervisor.private_main" not in command:
                return real(command, **options)
            self.starts += 1
            threading.Thread(target=self._relay, args=(socket.socket(fileno=os.dup(options["stdin"])),)).start()
            return mock.Mock()

        with mock.patch.dict(os.environ, self.laptop.env, clear=True), mock.patch("subprocess.Popen", start):
            return CliRunner().invoke(oah, words, input="sample\n", catch_exceptions=False)

    def _relay(self, command):
        with command, command.makefile("rb") as lines, socket.socket(socket.AF_UNIX) as server, suppress(OSError):
            lines.readline()
            server.connect(str(self.socket))
            server.sendall(json.dumps({"token": read_token(self.data_dir)}).encode() + b"\n")
            while data := (source := select.select([command, server], [], [])[0][0]).recv(65536):
                (server if source is command else command).sendall(data)


@pytest.fixture(scope="module")
def project():
    with open_laptop() as laptop, ExitStack() as cleanup:
        cleanup.callback(laptop.oah, "down")
        laptop.write("repo/sample", '"true"\n')
        laptop.write("repo/oah-env.toml", "")
        yield Project(laptop)


@pytest.fixture(autouse=True)
def inside(project, monkeypatch):
    monkeypatch.chdir(project.laptop.repository)


def choose_arguments(command, ids):
    for param in filter(lambda each: each.required, command.params):
        if isinstance(param, click.Option):
            yield param.opts[0]
        choices = getattr(param.type, "choices", ["1" if isinstance(param.type, click.IntRange) else "sample"])
        yield (SAMPLES | ids).get(param.name, choices[0])


@pytest.mark.parametrize("name", COMMANDS)
def test_command_reaches_the_private_data(project, name):
    given = ARGUMENTS[name].format(**project.ids).split() if name in ARGUMENTS else None
    result = project.run(*name.split(), *(given or choose_arguments(COMMANDS[name], project.ids)))
    assert "--help)" not in result.output, "add valid arguments to ARGUMENTS"
    # A new server refuses to guess a pool's load.
    assert result.exit_code != Exit.UNAVAILABLE or "is uncertain" in result.output, result.output
    assert "no answer from" not in result.output
    assert not (project.laptop.repository / ".oah").exists()


def test_script_submits_nothing_privately_while_its_own_server_is_down(project):
    lock, starts = project.data_dir / LOCK_FILENAME, project.starts
    lock.touch()
    try:
        result = project.run("run", "submit", project.ids["session_id"], "true")
    finally:
        lock.unlink()
    assert (result.exit_code, project.starts) == (Exit.UNAVAILABLE, starts)
