"""Commands colour their output in a terminal, unless `NO_COLOR` is set."""

import threading

import click
import httpx
import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.cli.server_access.connection import Connection
from oah.cli.supervisor.log_output import LogOutput
from oah.client import Client

pytestmark = pytest.mark.parametrize(("no_color", "is_coloured"), [(None, True), ("", True), ("1", False)])


def run_in_terminal(command, arguments, no_color, **options):
    result = CliRunner().invoke(command, arguments, env={"NO_COLOR": no_color}, color=True, **options)
    assert result.exit_code == 0, result.output
    return result.output


def test_command_obeys_no_color(no_color, is_coloured):
    run, page = {"id": "run_1", "status": "completed"}, {"items": [], "next_cursor": None}
    api = httpx.MockTransport(lambda request: httpx.Response(200, json=page if request.url.path == "/v1/runs" else run))
    connection = Connection(open_client=lambda url, key: Client(url, key, transport=api))
    output = run_in_terminal(oah, ["--url", "http://127.0.0.1:1", "run", "show", "run_1"], no_color, obj=connection)
    assert "completed" in output
    assert ("\x1b[" in output) == is_coloured


def test_supervisors_threads_obey_no_color(no_color, is_coloured):
    @click.command()
    def supervise():
        reader = threading.Thread(target=LogOutput(names=("api",)), args=("api", "started"))
        reader.start()
        reader.join()

    output = run_in_terminal(supervise, [], no_color)
    assert "started" in output
    assert ("\x1b[" in output) == is_coloured
