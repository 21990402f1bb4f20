"""Which server a command changes or suggests, in a project that has its own sessions after a login."""

import re
import shlex
import socket
import sqlite3
from contextlib import closing

import click
import pytest
from click.testing import CliRunner

from docs.generators.commands_page import commands
from oah.cli.errors import Exit
from oah.cli.hints import add_server_options, repeat_in_hints
from oah.cli.main import oah
from oah.cli.server_access import connection
from oah.cli.server_access.needs import Need, read_needs
from oah.runtime.credentials import Credentials, save_credentials
from oah.runtime.running_stack import publish_settings

CHANGES = [
    "secret set CRM --origin https://crm.example",
    "secret delete CRM",
    "secret reencrypt",
    "workspace create shop",
    "workspace update default --answers none",
    "workspace defaults --model 'two words'",
    "workspace defaults --reset",
    "workspace budget default --no-stop-active-runs",
    "workspace budget default --remove",
]
READS = ["secret list", "workspace list", "workspace show default", "workspace defaults", "workspace budget default"]
FOLLOW_THE_LOGIN = {"oah console", "oah repo add"}
"""They may create a project's data, but `oah exec --repo` also uses the login."""


@pytest.fixture
def login(tmp_path, monkeypatch):
    """Return the address of a login whose server refuses connections, in a project with one session."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("OAH_DATA_DIR", str(tmp_path))
    monkeypatch.setattr(connection, "RETRIES", 0)
    (tmp_path / connection.EXEC_LOCK_FILE).touch()
    with closing(sqlite3.connect(tmp_path / "oah.db")) as database:
        database.execute("CREATE TABLE sessions AS SELECT 'ses_1' AS id")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        save_credentials(Credentials(url, {url: "oahk_dummy"}))
        yield url


def invoke(command):
    return CliRunner().invoke(oah, shlex.split(command), input="a-dummy-value")


def test_tables_cover_every_command_that_stores_something_for_exec():
    listed = {" ".join(["oah", *each.split()[:2]]) for each in (*CHANGES, *READS)}
    storing = {
        path
        for path, command in commands()
        if path.split()[1] in ("secret", "workspace") or Need.NEW_DATA in read_needs(click.Context(command))
    }
    assert storing == listed | FOLLOW_THE_LOGIN


@pytest.mark.parametrize("command", CHANGES)
def test_change_is_refused_with_the_command_for_each_server(login, command):
    refused = invoke(command)
    assert refused.exit_code == Exit.REFUSED
    assert re.findall("`oah (.*?)`", refused.stderr) == [f"--local {command}", f"--url {login} {command}"]
    named = invoke(f"--url {login} {command}")
    assert (named.exit_code, login in named.stderr) == (Exit.UNAVAILABLE, True)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("[workspace]\nweight = 2\n", Exit.REFUSED),
        ('[webhooks.chat]\nurl = "https://chat.example/hook"\nsecret = "CHAT"\n', Exit.UNAVAILABLE),
    ],
)
def test_apply_chooses_no_server_for_a_workspaces_fields(login, tmp_path, text, code):
    (tmp_path / "team.toml").write_text(text)
    assert invoke(f"apply {tmp_path / 'team.toml'}").exit_code == code


@pytest.mark.parametrize("command", READS)
def test_read_uses_the_login(login, command):
    assert invoke(command).exit_code == Exit.UNAVAILABLE


def test_change_uses_the_login_while_the_project_has_no_session(login, tmp_path):
    (tmp_path / "oah.db").unlink()
    assert invoke("secret set CRM").exit_code == Exit.UNAVAILABLE


@pytest.mark.parametrize(("path", "code"), [("", Exit.UNAVAILABLE), ("/other", Exit.REFUSED)])
def test_running_stack_is_a_second_server_unless_the_login_names_it(login, tmp_path, path, code):
    with publish_settings(tmp_path, {"api_url": login + path}):
        assert invoke("secret set CRM").exit_code == code


@pytest.mark.parametrize("command", ["secret set CRM=a-dummy-value", "secret set CRM a-dummy-value"])
def test_refusal_never_repeats_a_value_from_the_command_line(login, command):
    result = invoke(command)
    assert (result.exit_code, "a-dummy-value" in result.stderr) == (Exit.USAGE, False)


@pytest.mark.parametrize("command", ["--local --url {} secret set CRM", "secret set CRM --url {} --local"])
def test_local_contradicts_an_address(login, monkeypatch, command):
    assert invoke(command.format(login)).exit_code == Exit.USAGE
    monkeypatch.setenv("OAH_API_URL", login)
    assert invoke("--local secret set CRM").exit_code == Exit.USAGE


def test_local_keeps_the_login_out_of_the_settings(login):
    assert login in invoke("config show").stdout
    assert login not in invoke("--local config show").stdout


def test_hints_repeat_the_options_of_each_command_that_uses_a_server():
    text = "run `oah secret set A` or oah run logs R, not `oah login`, `oah up`, `oah --local top` or `/oah yes`"
    with click.Context(oah) as ctx:
        assert add_server_options(text) == text
        repeat_in_hints(ctx, "--env-file", "my team.env")
        expected = re.sub("oah (?=secret|run)", "oah --env-file 'my team.env' ", text)
        assert add_server_options(text) == expected
